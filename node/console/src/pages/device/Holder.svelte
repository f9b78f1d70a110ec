<!-- @component Who holds the device's ID, and since when. -->
<script lang="ts">
  import { api, ok, optional, type Schemas } from '$lib/api';
  import { load } from '$lib/load.svelte';
  import { Time } from '$lib/ui';

  let { device }: { device: Schemas['Device'] } = $props();

  const id = $derived(device.id);
  const revision = $derived(device.revision);
  const binding = load(
    (signal) => {
      // An action that changes the holder also changes the revision.
      void revision;
      return optional(ok(api.GET('/api/v1/devices/{id}/binding', { params: { path: { id } }, signal })));
    },
    { every: 10 },
  );
  const key = $derived(binding.value?.keys.at(-1));
</script>

{#if binding.value}
  {const { state, since, retiring, successors, moved_to } = $derived(binding.value)}
  {#if state === 'open'}
    <p><strong>Waiting for new hardware.</strong> The next device that enrolls with this ID replaces the old one.</p>
  {:else if state === 'moved'}
    <p><strong>Moved{moved_to ? ` to ${moved_to}` : ''}.</strong> This site no longer enrolls or renews this ID.</p>
  {:else if state === 'held' && (key || since)}
    <p class="muted">
      ID held
      {#if key}by the key <span class="mono" title={key}>{key.slice(0, 8)}</span>{/if}
      {#if since}since <Time at={since} absolute />{/if}
    </p>
  {/if}
  {#if successors.length > 0}
    <p>The new hardware has not used its certificate yet. The old hardware keeps its access until then.</p>
  {/if}
  {#if retiring}<p>Certificates of the old hardware may still be valid. Revoke them.</p>{/if}
{/if}
