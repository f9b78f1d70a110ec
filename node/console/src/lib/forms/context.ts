import { createContext } from 'svelte';
import type { Spec } from '../catalog';

/** The state that all fields of a schema form share. */
export interface FormContext {
  /** The saved spec. It is empty for a new resource. */
  readonly stored: Spec;
  /** The node's validation error at this JSON pointer. With `nested`, also an error below it. */
  errorAt: (pointer: string, nested?: boolean) => string | undefined;
  suggest: (source: string) => Promise<string[]>;
}

export const [getForm, setForm] = createContext<FormContext>();
