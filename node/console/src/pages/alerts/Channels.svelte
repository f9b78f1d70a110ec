<script lang="ts">
  import { request } from '$lib/api';
  import { load } from '$lib/load.svelte';
  import NewButton from '$lib/parts/NewButton.svelte';
  import { Card, Empty, Loaded } from '$lib/ui';
  import Channel from './Channel.svelte';

  const EXAMPLE = `echo '{"kind": "channel", "name": "ops", "spec": {"type": "mqtt", "topic": "alerts"}}' | umbel ctl apply -f -`;
  const channels = load(
    (signal) =>
      request<{ items: { name: string; spec: { type: string; disabled?: boolean } }[] }>('GET', '/api/v1/channels', {
        query: { limit: 1000 },
        signal,
      }),
    { on: ['catalog'] },
  );
</script>

<Card title="Channels" flush>
  {#snippet actions()}<NewButton kinds="channels" />{/snippet}
  <Loaded of={channels}>
    {#snippet children({ items })}
      {#if items.length === 0}
        <Empty title="No channels yet, so alerts send no notifications" command={EXAMPLE} />
      {:else}
        <table class="table">
          <thead>
            <tr>
              <th>Name</th><th class="wide-only">Type</th><th>Test result</th><th>
                <span class="sr-only">Actions</span>
              </th>
            </tr>
          </thead>
          <tbody>
            {#each items as { name, spec } (name)}<Channel {name} {spec} />{/each}
          </tbody>
        </table>
      {/if}
    {/snippet}
  </Loaded>
</Card>
