<!-- @component All shards with their owners, and the causes of unhealthy ones. -->
<script lang="ts">
  import type { Schemas } from '$lib/api';
  import { capitalize, humanize } from '$lib/format';
  import { SHARD_TONES } from '$lib/nodes';
  import { Card, Status } from '$lib/ui';

  let { shards }: { shards: Schemas['Shard'][] } = $props();

  const CAUSES_SHOWN = 8;
  // Groups shards by cause, so that one lost node produces one line.
  const causes = $derived.by(() => {
    const found: Record<string, { shard: Schemas['Shard']; ids: number[] }> = {};
    for (const shard of shards.filter(({ state }) => state !== 'ok')) {
      (found[`${shard.state} ${shard.why.join()}`] ??= { shard, ids: [] }).ids.push(shard.id);
    }
    return Object.entries(found).slice(0, CAUSES_SHOWN);
  });
</script>

<Card title="Shards">
  {#snippet actions()}<span class="muted">Each cell shows the node that owns the shard</span>{/snippet}
  <div class="stack">
    <div
      class="cells"
      role="img"
      aria-label="{shards.filter(({ state }) => state === 'ok').length} of {shards.length} shards are healthy"
    >
      {#each shards.toSorted((one, other) => one.id - other.id) as { id, state, owner } (id)}
        <span
          class={[state === 'ok' ? 'idle' : 'troubled', state !== 'ok' && SHARD_TONES[state]]}
          title="Shard {id}: {humanize(state)}"
        >
          {owner ?? '×'}
        </span>
      {/each}
    </div>
    {#each causes as [key, { shard, ids }] (key)}
      <p>
        <Status
          tone={SHARD_TONES[shard.state]}
          label="{ids.length === 1 ? `Shard ${shard.id}` : `${ids.length} shards`}: {humanize(shard.state)}"
        />
        <span class="muted">· {capitalize(shard.why.join('; '))}</span>
      </p>
    {/each}
  </div>
</Card>

<style>
  .cells {
    display: grid;
    grid-template-columns: repeat(auto-fill, minmax(27px, 1fr));
    gap: 3px;
  }

  .cells span {
    border-radius: 3px;
    background: var(--tone-soft);
    color: var(--tone);
    font-size: 0.75rem;
    line-height: 26px;
    text-align: center;
  }

  .troubled {
    box-shadow: inset 0 0 0 1px var(--tone-fill);
  }
</style>
