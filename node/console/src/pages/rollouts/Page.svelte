<script lang="ts">
  import { api, ok } from '$lib/api';
  import { count } from '$lib/format';
  import { load } from '$lib/load.svelte';
  import RolloutTable from '$lib/parts/RolloutTable.svelte';
  import { router } from '$lib/router.svelte';
  import { session } from '$lib/session.svelte';
  import { Button, Card, Empty, Loaded, Page } from '$lib/ui';
  import NewRollout from './NewRollout.svelte';

  const rollouts = load(
    (signal) => ok(api.GET('/api/v1/rollout-status', { params: { query: { ended: true } }, signal })),
    {
      on: ['catalog'],
      every: 5,
    },
  );
  const mayWrite = $derived(session.may('rollouts', 'write'));
</script>

<Page title="Rollouts">
  {#snippet actions()}
    {#if mayWrite}<Button variant="primary" icon="plus" onclick={() => router.set({ new: '1' })}>
        New rollout
      </Button>{/if}
  {/snippet}
  <Card flush>
    <Loaded of={rollouts}>
      {#snippet children({ items, count: all })}
        {#if items.length === 0}
          <Empty title="No rollouts yet" command="umbel ctl apply -f rollout.yaml --dry-run">
            A rollout applies one change to many devices in stages. It starts with a few devices, and continues if they
            succeed.
          </Empty>
        {:else}
          <RolloutTable rollouts={items} />
          {#if all > items.length}<p class="muted">
              Showing the latest of {count(all)} rollouts. <a href="/catalog/rollouts">List all by name</a>
            </p>{/if}
        {/if}
      {/snippet}
    </Loaded>
  </Card>
</Page>

{#if mayWrite && router.param('new')}<NewRollout onclose={() => router.go('/rollouts', { replace: true })} />{/if}
