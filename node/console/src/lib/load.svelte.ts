import { untrack } from 'svelte';
import { ApiError, asError } from './api';
import { live, type Topic } from './live.svelte';

export interface Load<T> {
  /** The last response. It is kept when a refresh fails, and cleared when the request changes. */
  readonly value: T | undefined;
  readonly error: Error | undefined;
  readonly loading: boolean;
  reload: () => void;
}

export interface Refresh {
  /** Reload when the event stream reports a change of one of these topics. */
  on?: Topic[];
  /** Poll interval in seconds, for changes that have no event. */
  every?: number;
  /** Minimum interval between reloads, in seconds. */
  pace?: number;
  /** Reloading is suspended while this returns false, such as for historical data. */
  while?: () => boolean;
}

const RETRY_MS = 5000;

/**
 * Loads data and keeps it fresh while the calling component is mounted. `read` runs again when any state changes that
 * it accessed before its first `await`.
 */
export function load<T>(
  read: (signal: AbortSignal) => Promise<T>,
  { on = [], every, pace = 2, while: isWanted = () => true }: Refresh = {},
): Load<T> {
  let value = $state.raw<T>();
  let error = $state.raw<Error>();
  let loading = $state(true);
  let reload = (): void => undefined;

  $effect(() => {
    let running = new AbortController();
    let timer: ReturnType<typeof setTimeout> | undefined;
    let [startedAt, dueAt, isRunning] = [0, Infinity, false];

    const schedule = (at: number) => {
      dueAt = Math.min(dueAt, at);
      clearTimeout(timer);
      if (isRunning || dueAt === Infinity) return;
      timer = setTimeout(() => {
        dueAt = Infinity;
        if (document.hidden) schedule(performance.now() + pace * 1000);
        else if (error || isWanted()) void run();
      }, dueAt - performance.now());
    };
    const run = async () => {
      running.abort();
      clearTimeout(timer);
      const { signal } = (running = new AbortController());
      [startedAt, dueAt, isRunning] = [performance.now(), Infinity, true];
      let pause = every === undefined ? Infinity : every * 1000;
      try {
        const answer = await read(signal);
        if (signal.aborted) return;
        [value, error] = [answer, undefined];
      } catch (thrown) {
        if (signal.aborted) return;
        error = asError(thrown);
        const status = thrown instanceof ApiError ? thrown.status : undefined;
        if (status === 403 || status === 404) value = undefined;
        if (status === 0 || status === 429 || (status ?? 0) >= 500) pause = Math.min(pause, RETRY_MS);
      }
      [loading, isRunning] = [false, false];
      schedule(performance.now() + pause);
    };

    [value, error, loading] = [undefined, undefined, true];
    reload = () => void untrack(run);
    void run();
    const unlisten = live.listen((changed) => {
      if (!changed || changed.some((topic) => on.includes(topic))) schedule(startedAt + pace * 1000);
    });
    return () => {
      unlisten();
      running.abort();
      clearTimeout(timer);
      reload = () => undefined;
    };
  });

  return {
    get value() {
      return value;
    },
    get error() {
      return error;
    },
    get loading() {
      return loading;
    },
    reload: () => reload(),
  };
}
