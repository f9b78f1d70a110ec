import { asError } from './api';
import { toast } from './toast.svelte';

export interface Action<Arguments extends unknown[]> {
  readonly pending: boolean;
  readonly error: Error | undefined;
  /** Resolves to true on success. A call is ignored while another is pending. */
  run: (...given: Arguments) => Promise<boolean>;
}

/** Wraps a button's async handler, and tracks its pending state and its error. */
export function action<Arguments extends unknown[]>(
  work: (...given: Arguments) => unknown,
  done?: string,
): Action<Arguments> {
  let pending = $state(false);
  let error = $state.raw<Error>();
  return {
    get pending() {
      return pending;
    },
    get error() {
      return error;
    },
    async run(...given) {
      if (pending) return false;
      [pending, error] = [true, undefined];
      try {
        await work(...given);
        if (done) toast(done);
        return true;
      } catch (thrown) {
        error = asError(thrown);
        return false;
      } finally {
        pending = false;
      }
    },
  };
}
