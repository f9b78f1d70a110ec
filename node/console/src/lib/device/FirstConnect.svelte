<!-- @component Waits until a device connects with a new certificate, and shows why Umbel refused an attempt. -->
<script lang="ts">
  import { api, ok, type Schemas } from '../api';
  import { load } from '../load.svelte';
  import { session } from '../session.svelte';
  import { Problem, Status, Time } from '../ui';

  /** `before` is the device as it was when the certificate was issued. */
  let { before, certificate }: { before: Schemas['Device']; certificate: string } = $props();

  let hasConnected = $state(false);

  /** Checking for the online state is not enough: a client can send one message and disconnect between two polls. */
  async function isUsed(device: Schemas['Device'], signal: AbortSignal): Promise<boolean> {
    if (device.state === 'never' || device.epoch === before.epoch) return false;
    if (before.state === 'never' || device.session?.principal === certificate) return true;
    if (!session.may('certificates')) return false;
    const params = { path: { id: certificate } };
    return Boolean((await ok(api.GET('/api/v1/certificates/{id}', { params, signal }))).last_used);
  }

  const refusal = load(
    async (signal) => {
      const device = await ok(api.GET('/api/v1/devices/{id}', { params: { path: { id: before.id } }, signal }));
      hasConnected ||= await isUsed(device, signal);
      return device.last_error?.at === before.last_error?.at ? undefined : device.last_error;
    },
    { every: 1, while: () => !hasConnected },
  );
</script>

<div class="stack tight" role="status">
  {#if hasConnected}
    <p class="notice ok"><strong>{before.id} has connected.</strong></p>
  {:else if refusal.error}
    <Problem error={refusal.error} />
  {:else}
    <Status tone="idle" label="Waiting for the first connection…" />
    {#if refusal.value}
      <p class="notice bad">Last error, <Time at={refusal.value.at} absolute />: <bdi>{refusal.value.message}</bdi></p>
    {:else}
      <p class="muted">
        If Umbel refuses the connection, the reason appears here. For a network or TLS error, see the client's output.
      </p>
    {/if}
  {/if}
</div>
