import { SvelteSet } from 'svelte/reactivity';
import { action } from '$lib/action.svelte';
import { api, ok } from '$lib/api';
import type { Filter } from './list.svelte';

/** Each selected device costs a request. A rollout changes larger sets. */
export const SELECTED_MAX = 1000;

/** The selected rows, by device ID, so that a refresh or a new order cannot change what is selected. */
export class Selection {
  readonly ids = new SvelteSet<string>();
  /** The row that was clicked last, where a range starts. */
  #anchor: string | undefined;

  /** Selects the matching devices up to the limit, including rows that are not loaded. */
  readonly all = action(async (filter: Filter) => {
    const found: string[] = [];
    let cursor: string | undefined;
    do {
      const query = { ...filter, cursor, limit: SELECTED_MAX };
      const page = await ok(api.GET('/api/v1/devices', { params: { query } }));
      found.push(...page.items.map(({ id }) => id));
      cursor = page.next ?? undefined;
    } while (cursor && found.length < SELECTED_MAX);
    this.set(found, true);
  });

  get isFull(): boolean {
    return this.ids.size >= SELECTED_MAX;
  }

  set(ids: string[], isSelected: boolean): void {
    for (const id of ids) {
      if (!isSelected) this.ids.delete(id);
      else if (!this.isFull) this.ids.add(id);
    }
  }

  /** Toggles a row. Given the `order` of all rows, it extends the change back to the row that was clicked before. */
  toggle(id: string, order: string[] = []): void {
    const ends = [order.indexOf(this.#anchor ?? id), order.indexOf(id)];
    const range = ends.includes(-1) ? [] : order.slice(Math.min(...ends), Math.max(...ends) + 1);
    this.set([id, ...range], !this.ids.has(id));
    this.#anchor = id;
  }
}
