<!-- @component The progress of a device's latest history erasure, if it has one. -->
<script lang="ts">
  import { optional, raw } from '$lib/api';
  import { load } from '$lib/load.svelte';

  interface Erasure {
    erased_before: string;
    purged: boolean;
    scrubbed: boolean;
    confirmed_by_sites: boolean;
    pending_sites: string[];
  }

  let { id }: { id: string } = $props();

  const erasure = load(
    async (signal) => {
      const response = await optional(
        raw('GET', `/api/v1/devices/${encodeURIComponent(id)}/history/erasure`, { signal }),
      );
      return (await response?.json()) as Erasure | undefined;
    },
    { every: 30 },
  );
</script>

{#if erasure.value}
  <span class="chip {erasure.value.scrubbed ? 'info' : 'warn'}">
    history erased {erasure.value.erased_before.slice(0, 10)}, removal from disk {erasure.value.purged &&
    erasure.value.scrubbed
      ? 'complete'
      : 'pending'}
  </span>
  {#if !erasure.value.confirmed_by_sites}
    <span class="chip warn">erasure pending at {erasure.value.pending_sites.join(', ') || 'linked sites'}</span>
  {/if}
{/if}
