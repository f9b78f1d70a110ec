<!-- @component Warns that a response lacks the data of some shards or nodes. -->
<script lang="ts">
  import { plural } from '../format';

  let { shards = [], nodes = [] }: { shards?: number[]; nodes?: number[] } = $props();
</script>

{#if shards.length > 0}
  <p class="notice warn">Incomplete data: {plural(shards.length, 'shard')} did not respond.</p>
{:else if nodes.length > 0}
  <p class="notice warn">Incomplete data: {nodes.length > 1 ? 'nodes' : 'node'} {nodes.join(', ')} did not respond.</p>
{/if}
