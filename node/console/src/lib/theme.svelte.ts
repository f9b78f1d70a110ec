import { MediaQuery } from 'svelte/reactivity';
import { Stored, isBoolean } from './stored.svelte';

const system = new MediaQuery('prefers-color-scheme: dark');
const chosen = new Stored<boolean | null>('dark', null, isBoolean);

/** The theme follows the system setting unless the user overrides it. */
export const theme = {
  get dark(): boolean {
    return chosen.value ?? system.current;
  },
  toggle(): void {
    const dark = !theme.dark;
    chosen.value = dark === system.current ? null : dark;
  },
};
