<!-- @component A description from the OpenAPI document, with its code spans. -->
<script lang="ts">
  let { text = '' }: { text?: string } = $props();
</script>

{#each text.split('`') as piece, at (at)}{#if at % 2}<code>{piece}</code>{:else}{piece}{/if}{/each}
