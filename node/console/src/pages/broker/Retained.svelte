<script lang="ts">
  import { api, ok } from '$lib/api';
  import { bytes } from '$lib/format';
  import { load } from '$lib/load.svelte';
  import Pager from '$lib/parts/Pager.svelte';
  import { router } from '$lib/router.svelte';
  import { Button, Card, Dialog, Empty, Loaded, Time } from '$lib/ui';
  import Payload from '../tools/Payload.svelte';

  const cursor = $derived(router.param('cursor') || undefined);
  const page = load((signal) => ok(api.GET('/api/v1/retained', { params: { query: { cursor } }, signal })), {
    every: 10,
  });
  let doomed = $state<string>();

  async function clear(topic: string) {
    await ok(api.POST('/api/v1/messages', { body: { topic, qos: 1, retain: true } }));
    page.reload();
  }
</script>

<Loaded of={page}>
  {#snippet children({ items, next })}
    <Card flush>
      {#if items.length === 0}
        <Empty
          title="No retained messages{cursor || next ? ' on this page' : ''}"
          command="mosquitto_pub -r -t site/hq/notice -m hello"
        />
      {:else}
        <table class="table">
          <thead>
            <tr>
              <th>Topic and payload</th><th class="num wide-only">Size</th><th class="wide-only">Published</th><th>
                <span class="sr-only">Actions</span>
              </th>
            </tr>
          </thead>
          <tbody>
            {#each items as message (message.topic)}
              <tr>
                <td>
                  <pre><bdi dir="ltr">{message.topic}</bdi></pre>
                  <Payload payload={message.payload} />
                </td>
                <td class="num wide-only">{bytes(message.size)}</td>
                <td class="nowrap wide-only"><Time at={message.at} /></td>
                <td class="num">
                  <Button
                    small
                    variant="quiet"
                    icon="trash"
                    aria-label="Delete {message.topic}"
                    onclick={() => (doomed = message.topic)}
                  />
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

{#if doomed}
  {const topic = $derived(doomed)}
  <Dialog
    title="Delete a retained message"
    submit="Delete"
    danger
    onsubmit={() => clear(topic)}
    onclose={() => (doomed = undefined)}
  >
    <p>
      This publishes an empty retained message to <code>{topic}</code>. Current subscribers receive the empty message.
      New subscribers receive nothing.
    </p>
  </Dialog>
{/if}
