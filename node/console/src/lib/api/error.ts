import type { components } from './schema';

type Problem = components['schemas']['Problem'];
export type FieldError = components['schemas']['FieldError'];

/** A request that failed: the problem details of the node, or status 0 if no node answered. */
export class ApiError extends Error {
  readonly status: number;
  readonly errors: FieldError[];
  /** The request id, under which the node's log knows it. */
  readonly instance: string | undefined;

  constructor(status: number, body?: unknown) {
    const problem: Partial<Problem> = typeof body === 'object' && body !== null ? body : {};
    const errors = problem.errors ?? [];
    const fallback = status === 0 ? 'The node does not answer' : `The node answered with status ${status}`;
    super(problem.detail ?? errors[0]?.detail ?? problem.title ?? fallback);
    this.status = status;
    this.errors = errors;
    this.instance = problem.instance;
  }
}

/** Whatever was thrown, as something that can be shown. */
export function asError(thrown: unknown): Error {
  return thrown instanceof Error ? thrown : new Error(String(thrown));
}

/** `undefined` in place of "not found", for what may well be absent. */
export async function optional<T>(answer: Promise<T>): Promise<T | undefined> {
  try {
    return await answer;
  } catch (error) {
    if (error instanceof ApiError && error.status === 404) return undefined;
    throw error;
  }
}
