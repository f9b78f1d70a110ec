<!-- @component Applies one change to all devices of a query, as a rollout. -->
<script lang="ts">
  import { catalog } from '$lib/catalog';
  import { clock } from '$lib/clock.svelte';
  import Reach from '$lib/parts/Reach.svelte';
  import { rolloutName } from '$lib/rollouts';
  import { link, router } from '$lib/router.svelte';
  import { confirmation, dryRun } from '$lib/trial';
  import { Dialog, Field } from '$lib/ui';

  let { query, onclose }: { query: string; onclose: () => void } = $props();

  interface Choice {
    label: string;
    fields: string[];
    action: (first: string, second: string) => object;
  }

  const CHOICES: Record<string, Choice> = {
    tag: {
      label: 'Set a tag',
      fields: ['Tag', 'Value'],
      action: (name, value) => ({ edit: { tags: { [name]: value } } }),
    },
    untag: { label: 'Remove a tag', fields: ['Tag'], action: (name) => ({ edit: { tags: { [name]: null } } }) },
    move: { label: 'Move to a site', fields: ['Site'], action: (site) => ({ edit: { site } }) },
    maintenance: { label: 'Start maintenance', fields: [], action: () => ({ edit: { maintenance: true } }) },
    service: { label: 'End maintenance', fields: [], action: () => ({ edit: { maintenance: null } }) },
    command: { label: 'Send a command', fields: ['Command'], action: (name) => ({ command: { name } }) },
  };

  const opened = clock.now;
  let what = $state('tag');
  const typed = $state(['', '']);
  const choice = $derived(CHOICES[what]);
  const name = $derived(rolloutName(what, opened));
  const spec = $derived.by(() => {
    const [first = '', second = ''] = typed.map((text) => text.trim());
    if (!choice || choice.fields.some((_, at) => !typed[at]?.trim())) return undefined;
    return { targets: { query: query || '*' }, action: choice.action(first, second) };
  });
  const trial = dryRun(
    () => name,
    () => spec,
  );

  async function start() {
    if (!spec) return;
    await catalog.create('rollouts', name, spec);
    router.go(link.rollout(name));
  }
</script>

<Dialog
  title="Change devices"
  submit="Apply"
  disabled={trial.value === undefined || trial.value === 0}
  confirm={confirmation(trial.value)}
  onsubmit={start}
  {onclose}
>
  <p>This applies to all devices that match <code>{query || '*'}</code>, including those that are not on the screen.</p>
  <Field label="Action">
    <select bind:value={what}>
      {#each Object.entries(CHOICES) as [value, { label }] (value)}<option {value}>{label}</option>{/each}
    </select>
  </Field>
  {#if choice?.fields.length}
    <div class="fields">
      {#each choice.fields as label, at (label)}
        <Field {label}><input bind:value={typed[at]} required spellcheck="false" autocapitalize="off" /></Field>
      {/each}
    </div>
  {/if}
  <Reach {trial} />
  <p class="muted">
    To change the configuration, or to start with a few devices, <a
      href="/rollouts?new=1&q={encodeURIComponent(query)}"
    >
      create a staged rollout
    </a>.
  </p>
</Dialog>
