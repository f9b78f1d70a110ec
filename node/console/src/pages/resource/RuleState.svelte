<!-- @component The open alerts of a rule. -->
<script lang="ts">
  import { request, type Schemas } from '$lib/api';
  import { load } from '$lib/load.svelte';
  import Description from '$lib/parts/Description.svelte';
  import { link } from '$lib/router.svelte';
  import { Card, Loaded } from '$lib/ui';

  let { name }: { name: string } = $props();

  const alerts = load(
    (signal) =>
      request<Schemas['Alerts']>('GET', '/api/v1/alerts', { query: { state: 'open', rule: name, limit: 10 }, signal }),
    { on: ['catalog'], every: 5 },
  );
</script>

<Card title="Open alerts">
  <Loaded of={alerts}>
    {#snippet children({ items, next, problems })}
      <div class="stack tight">
        {#each problems.filter(({ rule }) => rule === name) as { detail }, at (at)}
          <p class="notice warn">The rule cannot be evaluated: {detail}</p>
        {/each}
        {#each items as { id, state, summary } (id)}
          <p>
            <span class={['chip', { bad: state === 'firing' }]}>{state}</span>
            <a href={link.alert(String(id))}><bdi><Description text={summary} /></bdi></a>
          </p>
        {:else}
          <p class="muted">This rule has no open alerts.</p>
        {/each}
        {#if next}<p><a href="/alerts">Show all alerts</a></p>{/if}
      </div>
    {/snippet}
  </Loaded>
</Card>
