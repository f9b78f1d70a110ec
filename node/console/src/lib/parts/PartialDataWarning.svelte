<!-- @component Warns that a response lacks the data of some shards or nodes. -->
<script lang="ts">
  import { plural } from '../format';

  let { shards = [], nodes = [], lost = [] }: { shards?: number[]; nodes?: number[]; lost?: number[] } = $props();
</script>

{#if shards.length > 0}
  <p class="notice warn">Incomplete data: {plural(shards.length, 'shard')} did not respond.</p>
{:else if nodes.length > 0}
  <p class="notice warn">Incomplete data: {nodes.length > 1 ? 'nodes' : 'node'} {nodes.join(', ')} did not respond.</p>
{:else if lost.length > 0}
  <p class="notice warn">
    Incomplete data: history of {lost.length > 1 ? 'nodes' : 'node'}
    {lost.join(', ')} was lost in a forced removal or a restore.
  </p>
{/if}
