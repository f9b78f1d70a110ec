<!-- @component Telemetry messages per second, from two readings of the streams' counters. -->
<script lang="ts">
  import { api, ok } from '$lib/api';
  import { count } from '$lib/format';
  import { load } from '$lib/load.svelte';
  import { link } from '$lib/router.svelte';

  let last: { messages: number; at: number } | undefined;

  const rate = load(
    async (signal) => {
      const { items, missing_nodes } = await ok(api.GET('/api/v1/stream-status', { signal }));
      const before = last;
      // The F2 profile counts the same frames again.
      const hasProfile = items.some(({ name }) => name === 'profile:f2');
      const counted = items.filter(({ name }) => !hasProfile || name !== 'f2-sensors');
      const now = { messages: counted.reduce((sum, stream) => sum + stream.messages, 0), at: performance.now() };
      // A missing or restarted node would cause a false drop, followed by a spike.
      last = missing_nodes.length === 0 ? now : undefined;
      if (!before || !last || now.messages < before.messages || now.messages === 0) return undefined;
      return (1000 * (now.messages - before.messages)) / (now.at - before.at);
    },
    { every: 10 },
  );
</script>

{#if rate.value !== undefined}
  <a class="muted" href={link.resource('streams')}>
    {count(Number(rate.value.toFixed(rate.value < 10 ? 1 : 0)))} telemetry messages per second
  </a>
{/if}
