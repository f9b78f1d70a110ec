import type { components } from './schema';

type Problem = components['schemas']['Problem'];
export type FieldError = components['schemas']['FieldError'];

/** A resource, device or certificate that prevents a deletion. */
export interface Dependent {
  kind: string;
  name: string;
}

/** A failed request, with the node's problem details. Status 0 means that no node responded. */
export class ApiError extends Error {
  readonly status: number;
  readonly errors: FieldError[];
  readonly dependents: Dependent[];
  /** The request ID, as in the node's log. */
  readonly instance: string | undefined;

  constructor(status: number, body?: unknown) {
    const problem: Partial<Problem> & { dependents?: Dependent[] } =
      typeof body === 'object' && body !== null ? body : {};
    const errors = problem.errors ?? [];
    const fallback =
      status === 0
        ? 'The node is not responding. Check your network connection and retry.'
        : `The request failed with HTTP status ${status}`;
    super(problem.detail ?? errors[0]?.detail ?? problem.title ?? fallback);
    this.status = status;
    this.errors = errors;
    this.dependents = problem.dependents ?? [];
    this.instance = problem.instance;
  }
}

/** Converts any thrown value to an `Error`. */
export function asError(thrown: unknown): Error {
  return thrown instanceof Error ? thrown : new Error(String(thrown));
}

/** Resolves to `undefined` on 404. */
export async function optional<T>(answer: Promise<T>): Promise<T | undefined> {
  try {
    return await answer;
  } catch (error) {
    if (error instanceof ApiError && error.status === 404) return undefined;
    throw error;
  }
}
