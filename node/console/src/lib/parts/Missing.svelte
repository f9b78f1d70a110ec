<!-- @component Says that an answer lacks the part of some shards or nodes. -->
<script lang="ts">
  import { plural } from '../format';

  let { shards = [], nodes = [] }: { shards?: number[]; nodes?: number[] } = $props();
</script>

{#if shards.length > 0}
  <p class="notice warn">This is incomplete: {plural(shards.length, 'shard')} cannot be read now.</p>
{:else if nodes.length > 0}
  <p class="notice warn">This is incomplete: node {nodes.join(', ')} did not answer.</p>
{/if}
