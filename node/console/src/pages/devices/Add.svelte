<!-- @component Registers one device, and then helps to connect it. -->
<script lang="ts">
  import type { Schemas } from '$lib/api';
  import Connect from '$lib/device/Connect.svelte';
  import { draftErrors, idError, LABELS, toDraft, toRegistration } from '$lib/device/draft';
  import RecordFields from '$lib/device/RecordFields.svelte';
  import { createDevice } from '$lib/device/registry';
  import ValidityField from '$lib/device/ValidityField.svelte';
  import ValueInput from '$lib/device/ValueInput.svelte';
  import { link, router } from '$lib/router.svelte';
  import { session } from '$lib/session.svelte';
  import { Dialog, Field } from '$lib/ui';

  let { onclose }: { onclose: () => void } = $props();

  let name = $state('');
  let draft = $state(toDraft());
  let needsCertificate = $state(true);
  let validFor = $state('');
  let taken = $state<string>();
  let created = $state.raw<Schemas['Device']>();
  const id = $derived(name.trim());
  const nameError = $derived(id === taken ? `The device ${id} already exists. Choose another name.` : idError(id));
  const errors = $derived(draftErrors(draft));
  const scope = $derived(session.scope('devices', 'write'));

  const open = (device: string) => router.go(link.device(device), { replace: true });

  async function add() {
    const wanted = id;
    const device = await createDevice(wanted, toRegistration(draft));
    if (!device) taken = wanted;
    else if (needsCertificate) created = device;
    else open(wanted);
    return false;
  }
</script>

{#if created}
  <Connect device={created} {validFor} onclose={() => created && open(created.id)} />
{:else}
  <Dialog
    title="Add device"
    submit="Add"
    disabled={nameError !== undefined || Object.keys(errors).length > 0}
    onsubmit={add}
    {onclose}
  >
    <Field label="Name" required hint="The device ID and MQTT client ID. It cannot be changed." error={id && nameError}>
      <input
        bind:value={name}
        placeholder="Example: door-7"
        autocomplete="off"
        autocapitalize="off"
        spellcheck="false"
      />
    </Field>
    <div class="fields">
      {#each ['type', 'site'] as const as field (field)}
        <Field label={LABELS[field]} error={errors[field]}><ValueInput {field} bind:value={draft[field]} /></Field>
      {/each}
    </div>
    <details>
      <summary>More fields</summary>
      <RecordFields bind:draft without={['type', 'site']} />
    </details>
    {#if scope !== '*'}<p class="notice info">You can add only devices that match <code>{scope}</code>.</p>{/if}
    <label class="row"><input type="checkbox" bind:checked={needsCertificate} /> Issue a certificate and key</label>
    {#if needsCertificate}<ValidityField bind:value={validFor} />{/if}
  </Dialog>
{/if}

<style>
  [open] > summary {
    margin-bottom: 10px;
  }
</style>
