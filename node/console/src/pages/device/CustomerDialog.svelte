<!-- @component Transfers or releases a device, or issues its claim code. -->
<script lang="ts">
  import { untrack } from 'svelte';
  import { api, ok, type Schemas } from '$lib/api';
  import { capitalize } from '$lib/format';
  import { toast } from '$lib/toast.svelte';
  import { Command, Dialog, Field } from '$lib/ui';

  interface Props {
    action: 'transfer' | 'release' | 'code';
    device: Schemas['Device'];
    hasCode?: boolean;
    onchange: () => void;
    onclose: () => void;
  }

  let { action, device, hasCode = false, onchange, onclose }: Props = $props();

  const params = $derived({ path: { id: device.id } });
  // Read once, so that the request never replaces a code without the warning.
  const replace = untrack(() => hasCode);
  let customer = $state('');
  let code = $state<string>();

  async function transfer() {
    await ok(api.PUT('/api/v1/devices/{id}/owner', { params, body: { customer: customer.trim() } }));
    toast(`Transferred ${device.id} to ${customer.trim()}`);
    onchange();
  }

  async function release() {
    await ok(api.DELETE('/api/v1/devices/{id}/owner', { params }));
    toast(`Released ${device.id}`);
    onchange();
  }

  async function issue() {
    const { items } = await ok(api.POST('/api/v1/claim-codes', { body: { devices: [{ id: device.id }], replace } }));
    onchange();
    if (!items[0]?.code) throw new Error(capitalize(items[0]?.error ?? 'the node returned no code'));
    code = items[0].code;
    return false;
  }
</script>

{#snippet consequence()}
  The owner <strong><bdi>{device.owner}</bdi></strong> and all guests lose access to the device and its history.
{/snippet}

{#if action === 'transfer'}
  <Dialog title="Transfer {device.id}" submit="Transfer" onsubmit={transfer} {onclose}>
    <p>
      {#if device.owner}{@render consequence()}{/if} The new owner sees no history from before the transfer.
    </p>
    <Field label="Customer ID" hint="The `sub` of the customer's JWT, or the name of their user." required>
      <input bind:value={customer} required maxlength="255" autocomplete="off" spellcheck="false" />
    </Field>
  </Dialog>
{:else if action === 'release'}
  <Dialog title="Release {device.id}" submit="Release" danger onsubmit={release} {onclose}>
    <p>{@render consequence()} Any customer with the claim code can then claim the device.</p>
  </Dialog>
{:else if code}
  <Dialog title="Claim code of {device.id}" {onclose}>
    <Command text={code} />
    <p class="notice warn">Copy the code now. Umbel stores only its hash, and cannot show it again.</p>
  </Dialog>
{:else}
  <Dialog
    title="Issue a claim code for {device.id}"
    submit={replace ? 'Replace code' : 'Issue'}
    danger={replace}
    onsubmit={issue}
    {onclose}
  >
    <p>
      A customer claims the device with this code. The code does not expire, and cannot take the device from an owner.
    </p>
    {#if replace}<p class="notice warn">
        The device already has a claim code. The code on its label will stop working.
      </p>{/if}
  </Dialog>
{/if}
