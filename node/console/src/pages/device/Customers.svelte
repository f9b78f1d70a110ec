<!-- @component The owner and the guests of a device. -->
<script lang="ts">
  import { api, ok, type Schemas } from '$lib/api';
  import { plural } from '$lib/format';
  import { term } from '$lib/query';
  import { link } from '$lib/router.svelte';
  import { Button, Card, Dialog, Time } from '$lib/ui';

  interface Props {
    id: string;
    customers: Schemas['DeviceCustomers'];
    mayWrite: boolean;
    onchange: () => void;
  }

  let { id, customers, mayWrite, onchange }: Props = $props();

  const ACCESS: Record<string, string> = { owner: 'owner', control: 'guest, can control', view: 'guest, can view' };
  let removing = $state<string>();

  async function remove(customer: string) {
    await ok(api.DELETE('/api/v1/devices/{id}/guests/{customer}', { params: { path: { id, customer } } }));
    onchange();
  }
</script>

<Card title="Customers">
  <ul class="stack tight">
    {#each customers.items as customer (customer.id)}
      <li class="row">
        <p class="grow">
          <a href={link.devices(term('customer', customer.id))}><bdi>{customer.id}</bdi></a>
          <span class={['chip', { info: customer.access === 'owner' }]}>
            {ACCESS[customer.access] ?? customer.access}
          </span>
          <span class="muted nowrap">added <Time at={customer.since} /></span>
        </p>
        {#if mayWrite && customer.access !== 'owner'}
          <Button small aria-label="Remove guest {customer.id}" onclick={() => (removing = customer.id)}>
            Remove…
          </Button>
        {/if}
      </li>
    {/each}
    {#if customers.invitations.length > 0}
      <li class="muted">{plural(customers.invitations.length, 'open invitation')}</li>
    {/if}
  </ul>
</Card>

{#if removing}
  {const guest = $derived(removing)}
  <Dialog
    title="Remove a guest of {id}"
    submit="Remove"
    danger
    onsubmit={() => remove(guest)}
    onclose={() => (removing = undefined)}
  >
    <p><strong><bdi>{guest}</bdi></strong> loses access to the device. The owner can invite them again.</p>
  </Dialog>
{/if}

<style>
  ul {
    padding: 0;
    list-style: none;
    overflow-wrap: anywhere;
  }
</style>
