<script lang="ts">
  import { request } from '$lib/api';
  import { clock } from '$lib/clock.svelte';
  import { load } from '$lib/load.svelte';
  import NewButton from '$lib/parts/NewButton.svelte';
  import { link } from '$lib/router.svelte';
  import { session } from '$lib/session.svelte';
  import { Button, Card, Dialog, Empty, Loaded, Time } from '$lib/ui';

  interface Silence {
    name: string;
    changed_by: string;
    spec: { rule?: string; group?: string; devices?: string; starts_at?: string; ends_at: string; comment?: string };
  }

  const silences = load(
    (signal) => request<{ items: Silence[] }>('GET', '/api/v1/silences', { query: { limit: 1000 }, signal }),
    { on: ['catalog'] },
  );
  const current = $derived(silences.value?.items.filter(({ spec }) => Date.parse(spec.ends_at) > clock.now) ?? []);
  let doomed = $state<string>();

  async function end(name: string) {
    await request('DELETE', `/api/v1/silences/${name}`);
    silences.reload();
  }
</script>

<Loaded of={silences}>
  <Card flush title="Silences">
    {#snippet actions()}<NewButton kinds="silences" />{/snippet}
    {#if current.length === 0}
      <Empty title="No silences">Silence an alert on its page, or create a silence for planned maintenance.</Empty>
    {:else}
      <table class="table">
        <thead>
          <tr>
            <th>Matches</th><th class="wide-only">Changed by</th><th>Ends</th><th>
              <span class="sr-only">Actions</span>
            </th>
          </tr>
        </thead>
        <tbody>
          {#each current as { name, spec, changed_by } (name)}
            <tr>
              <td>
                <p>
                  <a href={link.resource('silences', name)}>
                    <bdi>{[spec.rule, spec.group, spec.devices].filter(Boolean).join(', ') || 'all alerts'}</bdi>
                  </a>
                </p>
                {#if spec.comment}<p class="muted"><bdi>{spec.comment}</bdi></p>{/if}
                {#if spec.starts_at && Date.parse(spec.starts_at) > clock.now}<p class="muted">
                    Starts <Time at={spec.starts_at} />
                  </p>{/if}
              </td>
              <td class="wide-only"><bdi>{changed_by}</bdi></td>
              <td class="nowrap"><Time at={spec.ends_at} /></td>
              <td class="num">
                {#if session.may('silences', 'delete')}<Button
                    small
                    aria-label="End now: {name}"
                    onclick={() => (doomed = name)}
                  >
                    End now
                  </Button>{/if}
              </td>
            </tr>
          {/each}
        </tbody>
      </table>
    {/if}
  </Card>
</Loaded>

{#if doomed}
  {const name = $derived(doomed)}
  <Dialog
    title="End the silence {name}"
    submit="End silence"
    danger
    onsubmit={() => end(name)}
    onclose={() => (doomed = undefined)}
  >
    <p>The alerts that match this silence will send notifications again.</p>
  </Dialog>
{/if}
