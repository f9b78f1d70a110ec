<!-- @component A device query input that completes fields and values, and marks syntax errors. -->
<script lang="ts">
  import { tick } from 'svelte';
  import { api, ok } from '../api';
  import { count } from '../format';
  import { FIELDS, parseSyntaxError, quoteValue, tokenAtCaret } from '../query';
  import Icon from './Icon.svelte';

  interface Props {
    /** The submitted query. */
    value: string;
    /** The error of the last request. Shown only if it is a syntax error in the query. */
    error?: Error;
    label?: string;
    onsubmit: (query: string) => void;
    /** Also submits on blur, for use in forms. */
    eager?: boolean;
  }

  interface Option {
    text: string;
    hint: string;
  }

  const OPTIONS_MAX = 9;

  let { value, error, label = 'Device query', onsubmit, eager = false }: Props = $props();
  const id = $props.id();
  let input: HTMLInputElement;
  let text = $derived(value);
  let caret = $state(0);
  let isOpen = $state(false);
  let active = $state(-1);
  let known = $state<Record<string, Option[]>>({});

  const at = $derived(tokenAtCaret(text.slice(0, caret)));
  const options = $derived.by(() => {
    const fields = Object.entries(FIELDS).map(([name, hint]) => ({ text: name, hint }));
    const all = at.field === undefined ? fields : (known[`${at.field}:`] ?? []);
    return all.filter((option) => option.text.toLowerCase().startsWith(at.prefix.toLowerCase())).slice(0, OPTIONS_MAX);
  });
  const isShown = $derived(isOpen && options.length > 0);
  const wrong = $derived(error && parseSyntaxError(error.message));
  const letters = $derived([...value]);

  $effect(() => {
    const by = at.field;
    if (!isOpen || by === undefined || known[`${by}:`]) return;
    known[`${by}:`] = [];
    ok(api.GET('/api/v1/devices/counts', { params: { query: { by, limit: 1000 } } })).then(
      ({ items }) => (known[`${by}:`] = items.map((item) => ({ text: item.value, hint: count(item.count) }))),
      // Some fields cannot be counted, so they have no completions.
      () => undefined,
    );
  });

  function openSuggestions() {
    caret = input.selectionStart ?? text.length;
    [isOpen, active] = [true, -1];
  }

  async function take(option: Option) {
    const isField = at.field === undefined;
    const word = isField ? option.text + (option.text.endsWith('.') ? '' : ':') : `${quoteValue(option.text)} `;
    const head = text.slice(0, at.from) + word;
    text = head + text.slice(caret);
    await tick();
    input.setSelectionRange(head.length, head.length);
    openSuggestions();
    if (!isField) send();
  }

  function send() {
    isOpen = false;
    if (text.trim() !== value) onsubmit(text.trim());
  }

  function onkeydown(event: KeyboardEvent) {
    if (event.isComposing) return;
    const step = event.key === 'ArrowDown' ? 1 : event.key === 'ArrowUp' ? -1 : 0;
    const option = isShown ? options[active] : undefined;
    if (step && isShown) active = (Math.max(active, -step, -1) + step + options.length) % options.length;
    else if (step) openSuggestions();
    else if (option && (event.key === 'Enter' || event.key === 'Tab')) void take(option);
    else if (event.key === 'Enter') send();
    else if (event.key === 'Escape' && isShown) isOpen = false;
    else return;
    event.preventDefault();
  }
</script>

<div class="query">
  <span class="icon muted"><Icon name="search" /></span>
  <input
    bind:this={input}
    bind:value={text}
    class="mono"
    data-search
    role="combobox"
    aria-label={label}
    aria-autocomplete="list"
    aria-expanded={isShown}
    aria-controls="{id}-options"
    aria-activedescendant={isShown && active >= 0 ? `${id}-${active}` : undefined}
    aria-invalid={Boolean(wrong)}
    aria-describedby={wrong ? `${id}-wrong` : undefined}
    placeholder="Query, such as state:offline site:hq firmware:<2.1"
    autocomplete="off"
    autocapitalize="off"
    spellcheck="false"
    oninput={openSuggestions}
    onclick={openSuggestions}
    onblur={() => (eager ? send() : (isOpen = false))}
    {onkeydown}
  />
  <div id="{id}-options" class="options" role="listbox" aria-label="Completions" hidden={!isShown}>
    {#each isShown ? options : [] as option, index (option.text)}
      <div
        id="{id}-{index}"
        role="option"
        tabindex="-1"
        aria-selected={index === active}
        onmousedown={(event) => {
          event.preventDefault();
          void take(option);
        }}
      >
        <bdi class="mono truncate">{option.text}</bdi><span class="muted nowrap">{option.hint}</span>
      </div>
    {/each}
  </div>
  {#if wrong}
    <div id="{id}-wrong" class="notice bad" role="alert">
      <pre>{letters.slice(0, wrong.column - 1).join('')}<mark>{letters[wrong.column - 1] ?? ' '}</mark>{letters
          .slice(wrong.column)
          .join('')}</pre>
      Column {wrong.column}: {wrong.cause}
    </div>
  {/if}
</div>

<style>
  .query {
    position: relative;
    flex: 1 1 auto;
    min-width: min(100%, 260px);
  }

  .icon {
    position: absolute;
    top: 7px;
    left: 9px;
    pointer-events: none;
  }

  input {
    width: 100%;
    padding-left: 31px;
  }

  input[aria-invalid='true'] {
    border-color: var(--bad);
  }

  .options {
    position: absolute;
    z-index: 5;
    top: 34px;
    width: min(100%, 420px);
    padding: 4px;
    border: 1px solid var(--border);
    border-radius: 8px;
    background: var(--surface);
    box-shadow: var(--shadow);
  }

  [role='option'] {
    display: flex;
    align-items: baseline;
    justify-content: space-between;
    gap: 16px;
    padding: 4px 8px;
    border-radius: 4px;
    cursor: pointer;
  }

  [role='option']:hover,
  [aria-selected='true'] {
    background: var(--info-soft);
  }

  .notice {
    margin-top: 6px;
  }

  mark {
    background: var(--bad);
    color: var(--surface);
  }
</style>
