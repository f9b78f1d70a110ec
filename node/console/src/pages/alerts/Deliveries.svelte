<!-- @component The log of notifications and their delivery status. -->
<script lang="ts">
  import { request, type Schemas } from '$lib/api';
  import { plural } from '$lib/format';
  import { load } from '$lib/load.svelte';
  import { link } from '$lib/router.svelte';
  import { Button, Card, Empty, Loaded, Status, Time, type Tone } from '$lib/ui';

  let { alert }: { alert?: string } = $props();
  const TONES: Partial<Record<string, Tone>> = { delivered: 'ok', failed: 'bad', sending: 'info' };
  let cursor = $state<string | null>();
  const page = load(
    (signal) =>
      request<Schemas['Deliveries']>('GET', '/api/v1/deliveries', {
        query: { alert, cursor, limit: 50 },
        signal,
      }),
    { every: 5 },
  );
</script>

<Card title="Delivery log" flush>
  {#snippet actions()}
    {#if cursor}<Button small onclick={() => (cursor = undefined)}>Latest</Button>{/if}
    {#if page.value?.next}<Button small onclick={() => (cursor = page.value?.next)}>Earlier</Button>{/if}
  {/snippet}
  <Loaded of={page}>
    {#snippet children({ items })}
      {#if items.length === 0}
        <Empty title="No notifications sent">
          Notifications go to <a href="/alerts?tab=channels"><u>channels</u></a>: a webhook, Slack, Telegram, e-mail or
          an MQTT topic.
        </Empty>
      {:else}
        <table class="table">
          <thead><tr><th>Channel</th><th class="wide-only">Message</th><th>Status</th><th>Time</th></tr></thead>
          <tbody>
            {#each items as one (one.id)}
              <tr>
                <td><span class="truncate">{one.channel}</span></td>
                <td class="wide-only text">
                  {#if !alert && one.alerts[0] !== undefined}<a href={link.alert(String(one.alerts[0]))}>
                      <bdi>{one.title}</bdi>
                    </a>{:else}<bdi>{one.title}</bdi>{/if}
                </td>
                <td class="text">
                  <Status tone={TONES[one.status] ?? 'idle'} label={one.status} />
                  {#if one.error && one.status !== 'delivered'}
                    <p class="muted">
                      <bdi>{one.error}</bdi> ({plural(one.attempts, 'attempt')}{#if one.next_attempt_at}, next retry <Time
                          at={one.next_attempt_at}
                        />{/if})
                    </p>
                  {/if}
                </td>
                <td class="nowrap"><Time at={one.last_attempt_at ?? one.created_at} /></td>
              </tr>
            {/each}
          </tbody>
        </table>
      {/if}
    {/snippet}
  </Loaded>
</Card>

<style>
  .text {
    overflow-wrap: anywhere;
  }
</style>
