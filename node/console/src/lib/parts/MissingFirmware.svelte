<!-- @component Warns of missing or damaged firmware files: of one artifact, or of all. -->
<script lang="ts">
  import { api, ok } from '$lib/api';
  import { load } from '$lib/load.svelte';
  import { Loaded } from '$lib/ui';

  let { artifact }: { artifact?: string } = $props();

  const status = load((signal) => ok(api.GET('/api/v1/cluster/artifact-status', { signal })), { every: 10 });
</script>

<Loaded of={status}>
  {#snippet children({ files })}
    {#each files.filter(({ name, state }) => state !== 'ok' && name === (artifact ?? name)) as file (file.name)}
      <p class="notice warn">
        {#if file.state === 'missing'}
          No reachable node has an intact file for <code>{file.name}</code>. Upload it again.
        {:else}
          The file for <code>{file.name}</code> is not yet on node {file.missing_on.join(', ')}. If this lasts, check
          the log and the free disk space there.
        {/if}
      </p>
    {/each}
  {/snippet}
</Loaded>
