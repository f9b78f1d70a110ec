/** The client of the node's public API, typed from its OpenAPI document. */
import createClient from 'openapi-fetch';
import { ApiError } from './error';
import type { components, paths } from './schema';

export { ApiError, asError, optional, type Dependent } from './error';
export type Schemas = components['schemas'];
/** The response body of a GET of this path. */
export type ResponseBody<Path extends keyof paths> = paths[Path] extends {
  get: { responses: { 200: { content: { 'application/json': infer Body } } } };
}
  ? Body
  : never;

/** Set by the session, which this module must not import. */
export const credentials = { csrf: undefined as string | undefined, onRefused: (): void => undefined };

async function send(request: Request): Promise<Response> {
  if (credentials.csrf && request.method !== 'GET') request.headers.set('X-CSRF-Token', credentials.csrf);
  // openapi-fetch always sends `application/json`.
  if (request.method === 'PATCH') request.headers.set('Content-Type', 'application/merge-patch+json');
  let response: Response;
  try {
    response = await fetch(request);
  } catch (error) {
    throw request.signal.aborted ? error : new ApiError(0);
  }
  if (response.status === 401) credentials.onRefused();
  return response;
}

export const api = createClient<paths>({ fetch: send });

/** Returns the response body, or throws `ApiError` for an error status. */
export async function ok<T>(answer: Promise<{ data?: T; error?: unknown; response: Response }>): Promise<T> {
  const { data, error, response } = await answer;
  if (!response.ok) throw new ApiError(response.status, error);
  return data as T;
}

export interface RequestOptions {
  query?: Record<string, string[] | string | number | boolean | null | undefined>;
  body?: unknown;
  headers?: Record<string, string>;
  signal?: AbortSignal;
}

/** Returns the `Response` itself, for bodies that are not JSON. */
export async function raw(method: string, path: string, options: RequestOptions = {}): Promise<Response> {
  const url = new URL(path, location.origin);
  for (const [name, value] of Object.entries(options.query ?? {})) {
    if (Array.isArray(value)) for (const item of value) url.searchParams.append(name, item);
    else if (value != null && value !== '') url.searchParams.set(name, String(value));
  }
  // The browser sets a form's content type itself, including the boundary.
  const form = options.body instanceof FormData || options.body instanceof Blob ? options.body : undefined;
  const isJson = options.body !== undefined && !form;
  const response = await send(
    new Request(url, {
      method,
      body: isJson ? JSON.stringify(options.body) : form,
      headers: { ...(isJson && { 'Content-Type': 'application/json' }), ...options.headers },
      signal: options.signal,
    }),
  );
  if (!response.ok) throw new ApiError(response.status, await response.json().catch(() => undefined));
  return response;
}

/** Untyped request, for paths that are built at run time. */
export async function request<T>(method: string, path: string, options: RequestOptions = {}): Promise<T> {
  const response = await raw(method, path, options);
  return (response.status === 204 ? undefined : await response.json()) as T;
}
