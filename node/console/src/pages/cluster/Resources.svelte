<!-- @component CPU, memory and disk of each node. -->
<script lang="ts">
  import { api, ok } from '$lib/api';
  import { bytes, percent, plural, UNKNOWN } from '$lib/format';
  import { load } from '$lib/load.svelte';
  import { Card, Loaded } from '$lib/ui';
  import { nodesOf, SAMPLES_PER_MINUTE, type Measure } from './usage';
  import UsageChart from './UsageChart.svelte';

  type Amount = number | null | undefined;

  const MINUTES = 15;
  const query = { limit: MINUTES * SAMPLES_PER_MINUTE };
  const loaded = load((signal) => ok(api.GET('/api/v1/cluster/usage', { params: { query }, signal })), { every: 5 });

  const cpu: Measure = ({ cpu_cores_used: used, cpu_cores: all }) => (used != null && all ? (100 * used) / all : null);
  const memory: Measure = ({ memory_bytes: used }) => used && Math.round(used / 2 ** 20);
</script>

{#snippet size(part: Amount, whole: Amount)}
  {#if part == null}<span class="muted">{UNKNOWN}</span>
  {:else}
    <span class="nowrap">{bytes(part)}</span>
    {#if whole}<span class="muted nowrap">of {bytes(whole)}</span>{/if}
  {/if}
{/snippet}

<Loaded of={loaded}>
  {#snippet children(usage)}
    <Card flush title="Resource usage">
      <table class="table">
        <thead><tr><th>Node</th><th>Process CPU</th><th>Process memory</th><th>Free disk</th></tr></thead>
        <tbody>
          {#each nodesOf(usage) as { node, samples } (node)}
            {const now = $derived(samples.at(-1))}
            <tr>
              <th scope="row" class="nowrap">Node {node}</th>
              <td>
                {#if now?.cpu_cores_used != null && now.cpu_cores}
                  {percent(now.cpu_cores_used, now.cpu_cores)}
                  <span class="muted nowrap">of {plural(now.cpu_cores, 'core')}</span>
                {:else}<span class="muted">{UNKNOWN}</span>{/if}
              </td>
              <td>{@render size(now?.memory_bytes, now?.memory_total_bytes)}</td>
              <td>{@render size(now?.disk_free_bytes, now?.disk_total_bytes)}</td>
            </tr>
          {/each}
        </tbody>
      </table>
    </Card>
    <div class="grid">
      <UsageChart title="CPU" unit="%" {usage} measure={cpu} minutes={MINUTES} />
      <UsageChart title="Memory" unit="MiB" {usage} measure={memory} minutes={MINUTES} />
    </div>
  {/snippet}
</Loaded>
