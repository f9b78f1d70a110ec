<!-- @component Says that an answer of the cluster lacks the part of some nodes. -->
<script lang="ts">
  let { nodes }: { nodes: number[] | undefined } = $props();
</script>

{#if nodes?.length}
  <p class="notice warn">Incomplete: no answer from {nodes.length === 1 ? 'node' : 'nodes'} {nodes.join(', ')}.</p>
{/if}
