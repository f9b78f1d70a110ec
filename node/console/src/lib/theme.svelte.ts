import { MediaQuery } from 'svelte/reactivity';
import { Stored, isBoolean } from './stored.svelte';

const system = new MediaQuery('prefers-color-scheme: dark');
// Cached, because reading the query just after a change can suppress its change event in Chromium.
const isSystemDark: boolean = $derived(system.current);
const chosen = new Stored<boolean | null>('dark', null, isBoolean);

/** The theme follows the system setting unless the user overrides it. */
export const theme = {
  get dark(): boolean {
    return chosen.value ?? isSystemDark;
  },
  toggle(): void {
    const dark = !theme.dark;
    chosen.value = dark === isSystemDark ? null : dark;
  },
};
