<!-- @component A modal form. If submitting fails, it stays open and shows the error. Show it with `{#if}`. -->
<script lang="ts">
  import type { Snippet } from 'svelte';
  import { action } from '../action.svelte';
  import Button from './Button.svelte';
  import Field from './Field.svelte';
  import Problem from './Problem.svelte';

  interface Props {
    title: string;
    /** The label of the submit button. Without it, the dialog is read-only. */
    submit?: string;
    danger?: boolean;
    disabled?: boolean;
    wide?: boolean;
    /** Text that the user must type before submitting. */
    confirm?: string;
    /** Resolves to `false` to stay open. */
    onsubmit?: () => unknown;
    onclose: () => void;
    children: Snippet;
  }

  let { title, submit, danger, disabled, wide, confirm, onsubmit, onclose, children }: Props = $props();
  const id = $props.id();
  let typed = $state('');
  const isReady = $derived(!disabled && (confirm === undefined || typed.trim() === confirm));
  const work = action(async () => {
    if ((await onsubmit?.()) !== false) onclose();
  });

  function open(dialog: HTMLDialogElement) {
    const before = document.activeElement;
    dialog.showModal();
    return () => {
      dialog.close();
      if (before instanceof HTMLElement) before.focus();
    };
  }

  function send(event: SubmitEvent) {
    event.preventDefault();
    if (isReady) void work.run();
  }
</script>

<dialog
  {@attach open}
  class={{ wide }}
  aria-labelledby={id}
  oncancel={(event) => event.target === event.currentTarget && onclose()}
>
  <form class="stack" onsubmit={send}>
    <h2 {id}>{title}</h2>
    {@render children()}
    {#if confirm !== undefined}
      <Field label="Type {confirm} to confirm">
        <input bind:value={typed} autocomplete="off" spellcheck="false" />
      </Field>
    {/if}
    <Problem error={work.error} />
    <div class="row buttons">
      <Button onclick={onclose}>{submit ? 'Cancel' : 'Close'}</Button>
      {#if submit}
        <Button type="submit" variant={danger ? 'danger' : 'primary'} pending={work.pending} disabled={!isReady}>
          {submit}
        </Button>
      {/if}
    </div>
  </form>
</dialog>

<style>
  dialog {
    width: min(480px, 100vw - 20px);
    max-width: none;
    margin-top: min(12vh, 80px);
    max-height: calc(100dvh - min(12vh, 80px) - 16px);
    padding: 20px;
    border: 1px solid var(--border);
    border-radius: 10px;
    background: var(--surface);
    color: var(--text);
    box-shadow: var(--shadow);
    font-weight: 400;
    text-align: left;
    white-space: normal;
  }

  .wide {
    width: min(720px, 100vw - 20px);
  }

  dialog::backdrop {
    background: rgb(8 10 14 / 55%);
  }

  h2 {
    font-size: 1rem;
  }

  .buttons {
    justify-content: end;
  }
</style>
