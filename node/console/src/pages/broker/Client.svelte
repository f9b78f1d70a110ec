<!-- @component One MQTT client: its connection, queue and subscriptions. -->
<script lang="ts">
  import { api, ok, optional } from '$lib/api';
  import { count, duration } from '$lib/format';
  import { load } from '$lib/load.svelte';
  import Stats from '$lib/parts/Stats.svelte';
  import { reasonText } from '$lib/presence';
  import { link } from '$lib/router.svelte';
  import { session } from '$lib/session.svelte';
  import { toast } from '$lib/toast.svelte';
  import { Button, Card, Dialog, Empty, Loaded, Page, Status, Time } from '$lib/ui';

  let { id }: { id: string } = $props();

  const path = $derived({ id });
  const loaded = load(
    async (signal) => {
      const options = { params: { path }, signal };
      const [client, subscriptions] = await Promise.all([
        optional(ok(api.GET('/api/v1/clients/{id}', options))),
        optional(ok(api.GET('/api/v1/clients/{id}/subscriptions', options))),
      ]);
      return { client, subscriptions: subscriptions?.items };
    },
    { every: 3 },
  );
  const client = $derived(loaded.value?.client);
  let disconnecting = $state<{ clean_session: boolean; prevent_will: boolean }>();
  let deleting = $state(false);

  async function disconnect() {
    await ok(api.DELETE('/api/v1/clients/{id}', { params: { path, query: disconnecting } }));
    toast(`Client ${id} disconnected`);
    loaded.reload();
  }

  async function deleteSession() {
    await ok(api.DELETE('/api/v1/clients/{id}', { params: { path, query: { clean_session: true } } }));
    toast(`Session of ${id} deleted`);
    loaded.reload();
  }
</script>

<Page
  title={id}
  crumbs={[
    ['Broker', '/broker'],
    ['Clients', '/broker/clients'],
  ]}
>
  {#snippet meta()}
    {#if client}<Status
        tone={client.connected ? 'ok' : 'idle'}
        label={client.connected ? 'connected' : 'disconnected'}
      />{/if}
  {/snippet}
  {#snippet actions()}
    {#if client?.kind === 'device' && session.may('devices')}<Button href={link.device(id)}>Open device</Button>{/if}
    {#if session.may('clients', 'write')}
      <Button href="/tools?tab=trace&device={encodeURIComponent(id)}">Trace</Button>
    {/if}
    {#if client?.connected && session.may('clients', 'delete')}
      <Button onclick={() => (disconnecting = { clean_session: false, prevent_will: false })}>Disconnect…</Button>
    {:else if loaded.value?.subscriptions && session.may('clients', 'delete')}
      <Button onclick={() => (deleting = true)}>Delete session…</Button>
    {/if}
  {/snippet}
  <Loaded of={loaded}>
    {#snippet children({ subscriptions })}
      {#if client}
        {const mqtt = $derived(client.session)}
        {#if subscriptions}
          <Stats
            stats={[
              { label: 'Queued', value: count(client.queued), note: 'not sent yet' },
              { label: 'In flight', value: count(client.inflight), note: 'not acknowledged' },
            ]}
          />
        {/if}
        <div class="grid">
          <Card flush title="Subscriptions">
            {#if subscriptions?.length}
              <table class="table">
                <thead><tr><th>Topic filter</th><th class="num">QoS</th></tr></thead>
                <tbody>
                  {#each subscriptions as { filter, qos, no_local, retain_as_published } (filter)}
                    <tr>
                      <td>
                        <pre><bdi dir="ltr">{filter}</bdi></pre>
                        {#if no_local}<span class="chip">no local</span>{/if}
                        {#if retain_as_published}<span class="chip">retain as published</span>{/if}
                      </td>
                      <td class="num">{qos}</td>
                    </tr>
                  {/each}
                </tbody>
              </table>
            {:else}
              <p class="muted">{subscriptions ? 'No subscriptions.' : 'No node reports a session for this client.'}</p>
            {/if}
          </Card>
          <Card title="Connection">
            <dl class="facts">
              {#if client.connected}
                <dt>Connected</dt>
                <dd><Time at={mqtt.connected_at} /></dd>
                <dt>Identity</dt>
                <dd><bdi>{mqtt.principal ?? '–'}</bdi></dd>
                <dt>IP address</dt>
                <dd>{mqtt.ip ?? '–'}</dd>
                <dt>Listener</dt>
                <dd>{mqtt.listener ?? '–'} <span class="muted">{client.target}</span></dd>
                <dt>MQTT version</dt>
                <dd>{mqtt.protocol ?? '–'}</dd>
                <dt>Keep-alive</dt>
                <dd>{mqtt.keep_alive_seconds > 0 ? `${count(mqtt.keep_alive_seconds)} s` : 'none requested'}</dd>
              {:else}
                <dt>Disconnected</dt>
                <dd><Time at={client.disconnected_at} /></dd>
                <dt>Reason</dt>
                <dd>{client.disconnect_reason ? reasonText(client.disconnect_reason) : '–'}</dd>
              {/if}
              {#if subscriptions}
                <dt>Session</dt>
                <dd>
                  {#if mqtt.expiry_seconds === 0}ends with the connection
                  {:else}persistent, expires {duration(mqtt.expiry_seconds * 1000)} after a disconnect{/if}
                </dd>
              {/if}
            </dl>
          </Card>
        </div>
      {:else}
        <Card>
          <Empty title="Client not found">It has no connection and no session, or is outside your device scope.</Empty>
        </Card>
      {/if}
    {/snippet}
  </Loaded>
</Page>

{#if deleting}
  <Dialog
    title="Delete the session of {id}"
    submit="Delete"
    danger
    changed={false}
    onsubmit={deleteSession}
    onclose={() => (deleting = false)}
  >
    <p>The broker deletes its subscriptions and queued messages. Shared subscription messages go to other members.</p>
  </Dialog>
{/if}

{#if disconnecting}
  <Dialog
    title="Disconnect {id}"
    submit="Disconnect"
    danger
    changed={false}
    onsubmit={disconnect}
    onclose={() => (disconnecting = undefined)}
  >
    <p>The broker closes the connection. The client can reconnect.</p>
    <label class="row">
      <input type="checkbox" bind:checked={disconnecting.clean_session} /> Delete the session, with its subscriptions and
      queued messages
    </label>
    <label class="row">
      <input type="checkbox" bind:checked={disconnecting.prevent_will} /> Do not publish the will message
    </label>
  </Dialog>
{/if}
