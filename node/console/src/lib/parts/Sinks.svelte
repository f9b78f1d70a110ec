<!-- @component The delivery status of all sinks. -->
<script lang="ts">
  import { api, ok } from '../api';
  import { capitalize, duration, partialCount, UNKNOWN } from '../format';
  import { exampleCommand, kindOf } from '../kinds';
  import { load } from '../load.svelte';
  import { link } from '../router.svelte';
  import { sinkState } from '../sinks';
  import { Card, Empty, Loaded, Status } from '../ui';
  import Description from './Description.svelte';
  import NewButton from './NewButton.svelte';

  /** `bare` omits the title and the button, for a page that has its own. */
  let { bare }: { bare?: boolean } = $props();

  const sinks = load((signal) => ok(api.GET('/api/v1/sinks', { params: { query: { limit: 1000 } }, signal })), {
    on: ['catalog'],
    every: 5,
  });
</script>

{#snippet actions()}<NewButton kinds="sinks" />{/snippet}

<Card flush {...bare ? {} : { title: 'Sinks', actions }}>
  <Loaded of={sinks}>
    {#snippet children({ items })}
      {#if items.length === 0}
        <Empty title="No sinks yet" command={exampleCommand('sinks')}>{kindOf('sinks').about}</Empty>
      {:else}
        <table class="table">
          <thead>
            <tr>
              <th>Sink</th><th>State</th><th class="wide-only">Type</th><th class="num">Queued</th><th
                class="num wide-only"
              >
                Lag
              </th>
              <th class="num wide-only">Delivered</th><th class="num wide-only">Retries</th><th class="num wide-only">
                Dropped
              </th>
              <th class="num wide-only">Dead letters</th>
            </tr>
          </thead>
          <tbody>
            {#each items as { name, spec, status } (name)}
              <tr>
                <th scope="row"><a class="truncate" href={link.resource('sinks', name)}>{name}</a></th>
                {#if status}
                  <td>
                    <Status {...sinkState(status)} />
                    {#if status.state === 'failing'}<p class="muted">{status.last_error?.detail}</p>{/if}
                    {#if status.warning}<p class="warn toned"><Description text={capitalize(status.warning)} /></p>{/if}
                  </td>
                  <td class="muted wide-only">{spec.type}</td>
                  <td class="num">{partialCount(status.waiting, status.missing_nodes)}</td>
                  <td class="num wide-only">
                    {status.missing_nodes.length > 0 ? UNKNOWN : duration(status.lag_seconds * 1000)}
                  </td>
                  <td class="num wide-only">{partialCount(status.delivered, status.missing_nodes)}</td>
                  <td class="num wide-only">{partialCount(status.retries, status.missing_nodes)}</td>
                  <td class={['num wide-only', { 'bad toned': status.dropped > 0 }]}>
                    {partialCount(status.dropped, status.missing_nodes)}
                  </td>
                  <td class={['num wide-only', { 'warn toned': status.dead_letters > 0 }]}>
                    {partialCount(status.dead_letters, status.missing_nodes)}
                  </td>
                {:else}
                  <td class="muted" colspan="8">Status unavailable</td>
                {/if}
              </tr>
            {/each}
          </tbody>
        </table>
      {/if}
    {/snippet}
  </Loaded>
</Card>
