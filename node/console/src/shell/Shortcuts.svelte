<!-- @component Global keyboard shortcuts, and the dialog that lists them. -->
<script lang="ts">
  import { clock } from '$lib/clock.svelte';
  import { router } from '$lib/router.svelte';
  import { Stored, isBoolean } from '$lib/stored.svelte';
  import { theme } from '$lib/theme.svelte';
  import { Dialog } from '$lib/ui';
  import type { NavItem } from './routes';

  let { places, isListed = $bindable() }: { places: NavItem[]; isListed: boolean } = $props();

  const SECOND_KEY_MS = 1500;
  // Speech input types letters, so users can turn off single-key shortcuts (WCAG 2.1.4).
  const isOn = new Stored('shortcuts', true, isBoolean);
  let goingUntil = 0;

  const KEYS: Record<string, [what: string, run: () => void]> = {
    '/': ['Search devices', search],
    '?': ['Show this list', () => (isListed = true)],
    t: ['Switch theme', () => theme.toggle()],
    u: ['Switch between UTC and local time', () => clock.toggle()],
  };

  function search() {
    const field = document.querySelector('main [data-search]') ?? document.querySelector('[data-search]');
    if (field instanceof HTMLInputElement) field.focus();
  }

  function onkeydown(event: KeyboardEvent) {
    // The composed path includes editors inside a shadow root.
    const [target] = event.composedPath();
    const isTyping =
      target instanceof HTMLElement &&
      (target.isContentEditable || target.matches('input:not([type=checkbox], [type=radio]), select, textarea'));
    const isTaken = event.defaultPrevented || event.ctrlKey || event.metaKey || event.altKey;
    if (!isOn.value || isTyping || isTaken || document.querySelector('dialog[open]')) return;
    const isGoing = event.timeStamp < goingUntil;
    goingUntil = event.key === 'g' && !isGoing ? event.timeStamp + SECOND_KEY_MS : 0;
    const place = places.find(({ key }) => key === event.key);
    const run = isGoing ? place && (() => router.go(place.href)) : KEYS[event.key]?.[1];
    if (!run) return;
    event.preventDefault();
    run();
  }
</script>

<svelte:window {onkeydown} />

{#if isListed}
  <Dialog title="Keyboard shortcuts" onclose={() => (isListed = false)}>
    <div class="fields">
      <dl class="facts">
        {#each Object.entries(KEYS) as [key, [what]] (key)}<dt><kbd>{key}</kbd></dt>
          <dd>{what}</dd>{/each}
        <dt><kbd>Esc</kbd></dt>
        <dd>Close a dialog</dd>
      </dl>
      <dl class="facts">
        {#each places as place (place.key)}<dt><kbd>g</kbd> <kbd>{place.key}</kbd></dt>
          <dd>{place.label}</dd>{/each}
      </dl>
    </div>
    <label class="row"><input type="checkbox" bind:checked={isOn.value} /> Enable shortcuts</label>
  </Dialog>
{/if}
