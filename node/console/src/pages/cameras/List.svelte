<!-- @component The list of cameras, with their controls. -->
<script lang="ts">
  import { action } from '$lib/action.svelte';
  import { raw } from '$lib/api';
  import { count } from '$lib/format';
  import { load } from '$lib/load.svelte';
  import Pager from '$lib/parts/Pager.svelte';
  import { link, router } from '$lib/router.svelte';
  import { session } from '$lib/session.svelte';
  import { toast } from '$lib/toast.svelte';
  import { Button, Card, Dialog, Empty, Loaded, Problem, Status, Time } from '$lib/ui';
  import { MODES, controlRequest, nextCursor, type Camera } from './camera';
  import Settings from './Settings.svelte';

  const page = load(
    async (signal) => {
      const answer = await raw('GET', '/api/cameras', { query: { limit: 50, cursor: router.param('cursor') }, signal });
      return { items: (await answer.json()) as Camera[], next: nextCursor(answer) };
    },
    { on: ['presence'], every: 5 },
  );
  const mayOrder = $derived(session.may('devices', 'write'));
  let edited = $state.raw<Camera>();
  let rebooted = $state.raw<Camera>();

  const setMode = action(async (camera: Camera, mode: string) => {
    const { message } = await controlRequest<{ message: string }>('POST', 'mode', camera, `/${mode}`);
    toast(message);
    page.reload();
  });

  async function reboot(camera: Camera) {
    toast((await controlRequest<{ message: string }>('POST', 'reboot', camera)).message);
  }
</script>

<Problem error={setMode.error} />
<Loaded of={page}>
  {#snippet children({ items, next })}
    <Card flush>
      {#if items.length === 0}
        <Empty title="No cameras" command="umbel ctl profile apply hive-cam">
          A camera appears here after its first connection. Cameras need the <code>[cameras]</code> section in the node’s
          configuration, and this profile:
        </Empty>
      {:else}
        <table class="table">
          <thead>
            <tr>
              <th>Camera</th>
              <th>Connection</th>
              <th>Mode</th>
              <th class="num wide-only">Events in 24 h</th>
              <th class="wide-only">Last seen</th>
              <th class="wide-only">IP address</th>
              <th class="wide-only">Firmware</th>
              <th><span class="sr-only">Actions</span></th>
            </tr>
          </thead>
          <tbody>
            {#each items as camera (camera.id)}
              <tr>
                <th scope="row">
                  <a class="truncate" title={camera.name} href={link.device(camera.id)}><bdi>{camera.name}</bdi></a>
                </th>
                <td>
                  <Status
                    tone={camera.connection_status === 'connected' ? 'ok' : camera.last_seen ? 'bad' : 'idle'}
                    label={camera.connection_status_str.toLowerCase()}
                  />
                </td>
                <td>
                  {#if mayOrder}
                    <div class="buttons" role="group" aria-label="Mode of {camera.name}">
                      {#each Object.entries(MODES) as [mode, label] (mode)}
                        <Button
                          small
                          variant={camera.status === mode ? 'primary' : 'plain'}
                          aria-pressed={camera.status === mode}
                          onclick={() => setMode.run(camera, mode)}
                        >
                          {label}
                        </Button>
                      {/each}
                    </div>
                  {:else}
                    {MODES[camera.status] ?? camera.status}
                  {/if}
                </td>
                <td class="num wide-only">
                  <a href="/cameras?camera={encodeURIComponent(camera.id)}">{count(camera.activity_24h)}</a>
                </td>
                <td class="wide-only nowrap"><Time at={camera.last_seen && camera.last_seen * 1000} /></td>
                <td class="wide-only mono">{camera.ip ?? '–'}</td>
                <td class="wide-only">
                  <span class="truncate" title={camera.firmware_version}>{camera.firmware_version ?? '–'}</span>
                </td>
                <td>
                  {#if mayOrder}
                    <div class="buttons">
                      <Button small onclick={() => (edited = camera)}>Settings</Button>
                      <Button small onclick={() => (rebooted = camera)}>Reboot</Button>
                    </div>
                  {/if}
                </td>
              </tr>
            {/each}
          </tbody>
        </table>
      {/if}
      <Pager {next} />
    </Card>
  {/snippet}
</Loaded>

{#if edited}<Settings camera={edited} onclose={() => (edited = undefined)} />{/if}
{#if rebooted}
  {const camera = $derived(rebooted)}
  <Dialog
    title="Reboot {camera.name}"
    submit="Reboot"
    danger
    onsubmit={() => reboot(camera)}
    onclose={() => (rebooted = undefined)}
  >
    <p>The camera does not record while it reboots. Umbel restores its mode and settings when it reconnects.</p>
  </Dialog>
{/if}

<style>
  .buttons {
    display: flex;
    gap: 4px;
    white-space: nowrap;
  }

  /* Long IDs and versions would push the buttons out of view. */
  @media (min-width: 761px) and (max-width: 1500px) {
    th .truncate {
      max-width: 11vw;
    }

    td .truncate {
      max-width: 7vw;
    }
  }

  @media (max-width: 760px) {
    .buttons {
      flex-direction: column;
    }

    .truncate {
      max-width: 22vw;
    }
  }
</style>
