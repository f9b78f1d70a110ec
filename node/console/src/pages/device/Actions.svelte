<!-- @component The actions that change a device. Their dialogs load on first use, to keep the page small. -->
<script lang="ts">
  import type { Schemas } from '$lib/api';
  import {
    BLOCK,
    DELETE,
    DISCONNECT,
    EDIT,
    ERASE,
    KEEP_HARDWARE,
    REPLACE,
    UNBLOCK,
    type Operation,
  } from '$lib/device/operations';
  import type { DevicePermissions } from '$lib/device/permissions';
  import { Button, Menu, Problem } from '$lib/ui';

  interface Props {
    device: Schemas['Device'];
    customers: Schemas['DeviceCustomers'] | undefined;
    permissions: DevicePermissions;
    onchange: () => void;
  }

  let { device, customers, permissions, onchange }: Props = $props();

  let dialog = $state.raw<Operation | 'issue'>();
  let customerAction = $state<'transfer' | 'release' | 'code'>();
  const onclose = () => (dialog = customerAction = undefined);
  const isConnected = $derived(Boolean(device.session) && device.state !== 'offline');
  const isAllowed = (operation: Operation) =>
    permissions.may(...operation.permission) && (operation.isAllowed?.() ?? true);
  const operations = $derived(
    [
      ...(isConnected ? [DISCONNECT] : []),
      device.attributes.enrolment === 'allowed' ? KEEP_HARDWARE : REPLACE,
      device.blocked_until ? UNBLOCK : BLOCK,
      ERASE,
      DELETE,
    ].filter(isAllowed),
  );
  // A customer can change the shadows, so only a user who can do that may add one.
  const mayAddCustomer = $derived(permissions.may('devices', 'write') && permissions.may('shadows', 'write'));
  const items = $derived([
    ...(permissions.may('devices', 'write')
      ? [{ label: 'Issue certificate…', onselect: () => (dialog = 'issue') }]
      : []),
    ...(mayAddCustomer && customers
      ? [
          { label: 'Issue claim code…', onselect: () => (customerAction = 'code') },
          { label: 'Transfer to customer…', onselect: () => (customerAction = 'transfer') },
        ]
      : []),
    ...(device.owner && permissions.may('devices', 'write')
      ? [{ label: 'Release from owner…', onselect: () => (customerAction = 'release') }]
      : []),
    ...operations.map((operation) => ({
      label: `${operation.label}…`,
      isDangerous: operation.isIrreversible,
      onselect: () => (dialog = operation),
    })),
  ]);
</script>

{#if isAllowed(EDIT)}<Button icon="edit" onclick={() => (dialog = EDIT)}>Edit…</Button>{/if}
{#if items.length > 0}<Menu label="More" {items} />{/if}

{#snippet loadError()}
  <Problem error={new Error('Cannot load the dialog. Retry to reload the page.')} retry={() => location.reload()} />
{/snippet}

{#if dialog}
  {#await import('./ActionDialog.svelte') then { default: ActionDialog }}
    <ActionDialog {dialog} {device} {permissions} {onchange} {onclose} />
  {:catch}{@render loadError()}{/await}
{:else if customerAction}
  {#await import('./CustomerDialog.svelte') then { default: CustomerDialog }}
    <CustomerDialog action={customerAction} {device} hasCode={customers?.has_claim_code} {onchange} {onclose} />
  {:catch}{@render loadError()}{/await}
{/if}
