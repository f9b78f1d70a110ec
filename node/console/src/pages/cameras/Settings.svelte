<!--
@component
A camera's settings. Sends only the changed fields, so that concurrent changes to other fields are kept.
-->
<script lang="ts">
  import { capitalize, humanize } from '$lib/format';
  import { load } from '$lib/load.svelte';
  import { toast } from '$lib/toast.svelte';
  import { Dialog, Field, Loaded } from '$lib/ui';
  import { controlRequest, type Camera } from './camera';

  let { camera, onclose }: { camera: Camera; onclose: () => void } = $props();

  const named = (...values: string[]) =>
    Object.fromEntries(values.map((value) => [value, capitalize(humanize(value))]));
  const LEVELS = named('LOW', 'MEDIUM', 'HIGH');
  const CHOICES: [name: string, label: string, options: Record<string, string>][] = [
    ['resolution', 'Resolution', { R_1080P: '1080p', R_720P: '720p', R_480P: '480p' }],
    ['frameRate', 'Frames per second', { _30FPS: '30', _15FPS: '15', _10FPS: '10' }],
    ['nightVision', 'Night vision', named('AUTO', 'ON', 'OFF')],
    ['volume', 'Volume', LEVELS],
    ['motionDetection', 'Motion detection', named('SMART', 'ALL', 'OFF')],
    ['motionSensitivity', 'Motion sensitivity', LEVELS],
    ['audioDetection', 'Sound detection', named('SMART', 'ALL', 'OFF')],
    ['audioSensitivity', 'Sound sensitivity', LEVELS],
  ];
  const FLAGS = {
    cameraAudio: 'Record sound',
    soundAlert: 'Sound alert',
    wdr: 'Wide dynamic range',
    invertImage: 'Invert image',
    ledDot: 'Status light',
    ledRing: 'Light ring',
  };

  const stored = load(() => controlRequest<{ settings: Record<string, unknown> }>('GET', 'settings', camera));
  const changes = $state<Record<string, unknown>>({});

  async function save() {
    toast((await controlRequest<{ message: string }>('POST', 'settings', camera, '', changes)).message);
  }
</script>

<Dialog
  title="Settings of {camera.name}"
  submit="Save"
  wide
  disabled={Object.keys(changes).length === 0}
  onsubmit={save}
  {onclose}
>
  <Loaded of={stored}>
    {#snippet children({ settings })}
      <div class="fields">
        {#each CHOICES as [name, label, options] (name)}
          <Field {label}>
            <select value={settings[name]} onchange={(event) => (changes[name] = event.currentTarget.value)}>
              {#each Object.entries(options) as [value, text] (value)}<option {value}>{text}</option>{/each}
            </select>
          </Field>
        {/each}
      </div>
      <div class="fields">
        {#each Object.entries(FLAGS) as [name, label] (name)}
          <label class="row">
            <input
              type="checkbox"
              checked={settings[name] === true}
              onchange={(event) => (changes[name] = event.currentTarget.checked)}
            />{label}
          </label>
        {/each}
      </div>
    {/snippet}
  </Loaded>
</Dialog>
