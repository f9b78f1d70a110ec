import { asError } from './api';
import { toast } from './toast.svelte';

export interface Action<Arguments extends unknown[]> {
  readonly pending: boolean;
  readonly error: Error | undefined;
  /** Whether it worked. A second press while it is pending does nothing. */
  run: (...given: Arguments) => Promise<boolean>;
}

/** Something that a button does: whether it is under way, and why it failed. */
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
