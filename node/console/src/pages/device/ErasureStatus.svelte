<!-- @component The progress of a device's latest history erasure, if it has one. -->
<script lang="ts">
  import { optional, raw } from '$lib/api';
  import { load } from '$lib/load.svelte';

  let { id }: { id: string } = $props();

  const erasure = load(
    async (signal) => {
      const response = await optional(
        raw('GET', `/api/v1/devices/${encodeURIComponent(id)}/history/erasure`, { signal }),
      );
      return (await response?.json()) as { erased_before: string; purged: boolean; scrubbed: boolean } | undefined;
    },
    { every: 30 },
  );
</script>

{#if erasure.value}
  <span class="chip {erasure.value.scrubbed ? 'info' : 'warn'}">
    history erased {erasure.value.erased_before.slice(0, 10)}, purge {erasure.value.purged ? 'complete' : 'pending'},
    {erasure.value.scrubbed ? 'scrubbed' : 'not scrubbed'}
  </span>
{/if}
