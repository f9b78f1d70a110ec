import { MediaQuery } from 'svelte/reactivity';
import { Stored, isBoolean } from './stored.svelte';

const system = new MediaQuery('prefers-color-scheme: dark');
const chosen = new Stored<boolean | null>('dark', null, isBoolean);

/** Dark or light: as the system has it, until somebody says otherwise. */
export const theme = {
  get dark(): boolean {
    return chosen.value ?? system.current;
  },
  toggle(): void {
    const dark = !theme.dark;
    chosen.value = dark === system.current ? null : dark;
  },
};
