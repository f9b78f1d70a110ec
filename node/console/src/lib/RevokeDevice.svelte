<!-- @component Throws a stolen device out of the cluster, or lets one that was refused by its name come again. -->
<script lang="ts">
  import { api, ok } from './api';
  import { clock } from './clock.svelte';
  import { plural } from './format';
  import { session } from './session.svelte';
  import { toast } from './toast.svelte';
  import { Button, Dialog, Field } from './ui';

  let { id, onchange }: { id: string; onchange?: () => void } = $props();

  const DAY_MS = 86_400_000;
  let isOpen = $state(false);
  /** Days for which the device is refused by its name; 0 for none, -1 to end that. */
  let days = $state(365);

  async function send() {
    const params = { path: { id } };
    if (days < 0) {
      await ok(api.POST('/api/v1/devices/{id}/certificates/readmit', { params, body: {} }));
      toast(`${id} may come again with a certificate that is not revoked`);
    } else {
      const body = days > 0 ? { until: new Date(clock.now + days * DAY_MS).toISOString() } : {};
      const done = await ok(api.POST('/api/v1/devices/{id}/certificates/revoke', { params, body }));
      const fate = done.remaining.length > 0 ? 'goes as soon as its node answers' : 'is out';
      toast(`${id} ${fate}: ${plural(done.certificates.length, 'certificate')} revoked`);
    }
    onchange?.();
  }
</script>

{#if session.may('certificates', 'write')}
  <Button variant="danger" onclick={() => (isOpen = true)}>Revoke…</Button>
{/if}

{#if isOpen}
  <Dialog
    title="Revoke {id}"
    submit={days < 0 ? 'Readmit' : 'Revoke'}
    danger={days >= 0}
    confirm={days < 0 ? undefined : id}
    onsubmit={send}
    onclose={() => (isOpen = false)}
  >
    <p>
      Every node refuses the certificates that are known of this device, for ever, and ends connections that use them.
      Its record and shadows stay.
    </p>
    <Field label="Certificates that are not on record" hint="Those that the device gets from now on are good.">
      <select bind:value={days}>
        <option value={365}>Refuse them too, for a year</option>
        <option value={3650}>Refuse them too, for ten years</option>
        <option value={0}>Leave them alone</option>
        <option value={-1}>Revoke nothing, and stop refusing them</option>
      </select>
    </Field>
  </Dialog>
{/if}
