<!-- @component Text with a copy button, such as a command or a token. -->
<script lang="ts">
  import { toast } from '../toast.svelte';
  import Button from './Button.svelte';

  let { text }: { text: string } = $props();
  let shown: HTMLElement;

  async function copy() {
    try {
      await navigator.clipboard.writeText(text);
      toast('Copied');
    } catch {
      getSelection()?.selectAllChildren(shown);
      toast('The text is selected. Press Ctrl+C or ⌘C to copy it.');
    }
  }
</script>

<div class="command">
  <pre bind:this={shown} class="grow">{text}</pre>
  <Button variant="quiet" small icon="copy" aria-label="Copy" title="Copy" onclick={copy} />
</div>

<style>
  .command {
    display: flex;
    align-items: start;
    gap: 10px;
    max-width: 100%;
    padding: 4px 4px 4px 11px;
    border-radius: var(--radius);
    background: var(--raised);
    text-align: left;
  }

  pre {
    padding: 4px 0;
  }
</style>
