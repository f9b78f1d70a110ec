import { ApiError, asError } from '../api/error';
import { capitalize } from '../format';

const CONCURRENCY = 4;
const RATE_LIMIT_PAUSE_MS = 2000;
/** Covers the one-minute window of the rate limit. */
const RATE_LIMIT_RETRIES = 35;

/** Changes one device. Resolves to a reason if there was nothing to do. */
export type Step = (id: string) => Promise<string | undefined>;

export interface Exception {
  id: string;
  result: 'failed' | 'skipped' | 'not attempted';
  reason: string;
}

/** Applies one step to many devices, and records each device that it did not change. */
export class Batch {
  readonly total: number;
  succeeded = $state(0);
  exceptions = $state.raw<Exception[]>([]);
  isRunning = $state(true);
  readonly #waiting: string[];

  constructor(ids: string[]) {
    this.total = ids.length;
    this.#waiting = [...ids];
  }

  async run(step: Step): Promise<void> {
    const worker = async () => {
      for (let id = this.#waiting.shift(); id !== undefined; id = this.#waiting.shift()) {
        const exception = await attempt(step, id);
        if (exception) this.exceptions = [...this.exceptions, exception];
        else this.succeeded++;
      }
    };
    await Promise.all(Array.from({ length: CONCURRENCY }, worker));
    this.isRunning = false;
  }

  /** Starts no more steps. Running steps finish, so that their result is known. */
  stop(): void {
    const rest = this.#waiting.splice(0).map((id): Exception => ({ id, result: 'not attempted', reason: 'Stopped' }));
    this.exceptions = [...this.exceptions, ...rest];
  }
}

async function attempt(step: Step, id: string): Promise<Exception | undefined> {
  for (let retries = 0; ; retries++) {
    try {
      const reason = await step(id);
      return reason ? { id, result: 'skipped', reason } : undefined;
    } catch (error) {
      const status = error instanceof ApiError ? error.status : undefined;
      if (status === 0) return { id, result: 'failed', reason: 'No response. The change may have been applied.' };
      if (status !== 429 || retries === RATE_LIMIT_RETRIES)
        return { id, result: 'failed', reason: capitalize(asError(error).message) };
      await new Promise((resolve) => setTimeout(resolve, RATE_LIMIT_PAUSE_MS));
    }
  }
}
