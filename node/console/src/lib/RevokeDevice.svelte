<!-- @component Revokes a device's certificates and blocks its ID. -->
<script lang="ts">
  import { api, ok } from './api';
  import { clock } from './clock.svelte';
  import { plural } from './format';
  import { toast } from './toast.svelte';
  import { Button, Dialog, Field } from './ui';

  let { id, onchange }: { id: string; onchange?: () => void } = $props();

  const DAY_MS = 86_400_000;
  let isOpen = $state(false);
  /** Days to block the device ID; 0 does not block. The default outlasts `umbel ca issue`'s certificates. */
  let days = $state(3650);

  async function send() {
    const params = { path: { id } };
    const body = days > 0 ? { until: new Date(clock.now + days * DAY_MS).toISOString() } : {};
    const done = await ok(api.POST('/api/v1/devices/{id}/certificates/revoke', { params, body }));
    const pending = done.remaining.length > 0 ? '. It will be disconnected when its node responds.' : '';
    toast(`Revoked ${plural(done.certificates.length, 'certificate')} of ${id}${pending}`);
    onchange?.();
  }
</script>

<Button variant="danger" onclick={() => (isOpen = true)}>Revoke…</Button>

{#if isOpen}
  <Dialog title="Revoke {id}" submit="Revoke" danger confirm={id} onsubmit={send} onclose={() => (isOpen = false)}>
    <p>
      This permanently revokes the device's recorded certificates and closes the connections that use them. The device's
      record and shadows are kept.
    </p>
    <Field
      label="Unrecorded certificates"
      hint="Choose a period that outlasts these certificates. Certificates issued from now on are not blocked."
    >
      <select bind:value={days}>
        <option value={365}>Block them for one year</option>
        <option value={3650}>Block them for ten years</option>
        <option value={0}>Do not block them</option>
      </select>
    </Field>
  </Dialog>
{/if}
