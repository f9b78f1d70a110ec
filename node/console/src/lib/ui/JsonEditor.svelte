<!-- @component Edits a JSON value as JSON or YAML text. A textarea is shown until the editor has loaded. -->
<script lang="ts">
  import { onMount, untrack } from 'svelte';
  import type { Editor } from './codemirror';

  interface Props {
    value: string;
    label: string;
    language?: 'json' | 'yaml';
    readonly?: boolean;
    rows?: number;
  }

  let { value = $bindable(), label, language = 'json', readonly = false, rows = 10 }: Props = $props();
  let host: HTMLElement;
  let field = $state<HTMLTextAreaElement>();
  let editor = $state.raw<Editor>();

  onMount(() => {
    let isGone = false;
    import('./codemirror').then(
      ({ mount }) => {
        // Do not replace the textarea while the user is typing in it.
        if (isGone || document.activeElement === field) return;
        editor = mount(host, { text: value, label, language, onchange: (text) => (value = text) });
      },
      // Keep the textarea.
      () => undefined,
    );
    return () => {
      isGone = true;
      editor?.destroy();
    };
  });

  $effect(() => {
    const [shown, text, isFixed] = [editor, value, readonly];
    untrack(() => shown?.show(text, isFixed));
  });
</script>

<div bind:this={host} class="editor" hidden={!editor} style:--rows={rows}></div>
{#if !editor}
  <textarea bind:this={field} class="mono" bind:value aria-label={label} {readonly} {rows} spellcheck="false"
  ></textarea>
{/if}

<style>
  textarea {
    width: 100%;
  }

  .editor {
    overflow: hidden;
    border: 1px solid var(--border-strong);
    border-radius: var(--radius);
    background: var(--surface);
  }

  .editor:focus-within {
    outline: 2px solid var(--accent);
    outline-offset: -1px;
  }
</style>
