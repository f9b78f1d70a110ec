<!-- @component The texts and booleans that devices of a type send, and that Umbel does not store. -->
<script lang="ts">
  import { api, ok } from '$lib/api';
  import { load } from '$lib/load.svelte';
  import { link } from '$lib/router.svelte';
  import { session } from '$lib/session.svelte';

  /** The node can still list a field that it has just started to store. */
  let { type, stored }: { type?: string; stored: string[] } = $props();

  // Stream counters cover all devices, so a role with a device scope cannot read them.
  const streams = load(
    async (signal) => (session.scope('streams') === '*' ? ok(api.GET('/api/v1/stream-status', { signal })) : undefined),
    { on: ['catalog'], every: 30 },
  );
  const names = $derived([
    ...new Set(
      (streams.value?.items ?? [])
        .flatMap((stream) => stream.unstored_fields ?? [])
        .filter((field) => (field.type ?? undefined) === type && !stored.includes(field.name))
        .map(({ name }) => name),
    ),
  ]);
  const [fields, them] = $derived(names.length === 1 ? ['this field', 'it'] : ['these fields', 'them']);
</script>

{#if names.length > 0}
  <p class="notice idle">
    Not stored: <bdi>{names.join(', ')}</bdi>.
    {#if type}
      Devices of this type send {fields}. To store {them}, add {them} to the <a href={link.resource('types')}>type</a>
      <bdi>{type}</bdi>.
    {:else}
      Devices without a type send {fields}. To store {them}, give the device a
      <a href={link.resource('types')}> type </a>
      that has {them}.
    {/if}
  </p>
{/if}
