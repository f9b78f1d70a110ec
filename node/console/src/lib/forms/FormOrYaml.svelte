<!-- @component Two tabs that edit one value: a form, and YAML. The form is created again when its tab opens. -->
<script lang="ts">
  import { onMount, type Snippet } from 'svelte';
  import { action } from '../action.svelte';
  import { asError } from '../api';
  import { Problem } from '../ui';
  import JsonEditor from '../ui/JsonEditor.svelte';

  interface Props {
    value: object;
    /** Receives the documents of the edited text. It throws to reject them. */
    onyaml: (documents: unknown[]) => void;
    /** The parse error. `value` is out of date while it is set. */
    error?: Error;
    children: Snippet;
    /** Shown below the text if it is valid. */
    belowYaml?: Snippet;
  }

  let { value, onyaml, error = $bindable(), children, belowYaml }: Props = $props();

  const id = $props.id();
  /** Set while the YAML tab is open. */
  let yaml = $state.raw<typeof import('./yaml')>();
  let text = $state('');
  let panel: HTMLElement;

  // The bound error can be left over from an earlier editor.
  onMount(() => (error = undefined));

  const open = action(async (tab: string) => {
    // Switching would lose input that is not in `value` yet, such as a duplicate key.
    const invalid = [...panel.querySelectorAll('input')].find((input) => input.validity.customError);
    if (invalid) invalid.reportValidity();
    else if (tab === 'Form' && !error) yaml = undefined;
    else if (tab === 'YAML' && !yaml) {
      yaml = await import('./yaml');
      text = yaml.toYaml(value);
    }
  });

  function enter(typed: string) {
    text = typed;
    try {
      if (yaml) onyaml(yaml.parseYaml(typed));
      error = undefined;
    } catch (thrown) {
      error = asError(thrown);
    }
  }
</script>

<div role="tablist" aria-label="Editor">
  {#each ['Form', 'YAML'] as tab (tab)}
    <button
      type="button"
      role="tab"
      aria-controls={id}
      aria-selected={(tab === 'YAML') === Boolean(yaml)}
      disabled={tab === 'Form' && Boolean(error)}
      onclick={() => open.run(tab)}
    >
      {tab}
    </button>
  {/each}
</div>
<div {id} bind:this={panel} class="stack" role="tabpanel" aria-label={yaml ? 'YAML' : 'Form'}>
  {#if yaml}<JsonEditor language="yaml" label="YAML" rows={12} bind:value={() => text, enter} />
    {#if !error}{@render belowYaml?.()}{/if}
  {:else}{@render children()}{/if}
  <Problem error={error ?? open.error} />
</div>

<style>
  [role='tablist'] {
    display: flex;
    gap: 18px;
    border-bottom: 1px solid var(--border);
  }

  button {
    margin-bottom: -1px;
    padding: 6px 0;
    border: 0;
    border-bottom: 2px solid transparent;
    background: none;
    color: var(--muted);
    font-weight: 500;
    cursor: pointer;
  }

  button:disabled {
    opacity: 0.5;
    cursor: not-allowed;
  }

  [aria-selected='true'] {
    border-color: var(--accent);
    color: var(--text);
  }
</style>
