/** JSON parsing that preserves every digit, so that editing a resource does not round its 64-bit IDs. */

/** Not yet in every browser, nor in TypeScript's library. Without it, large numbers are rounded. */
const exact = JSON as { rawJSON?: (text: string) => unknown; isRawJSON?: (value: unknown) => boolean };

export function parseExact(text: string): unknown {
  return JSON.parse(text, (_name, value: unknown, context?: { source?: string }) => {
    const source = context?.source;
    const isRounded =
      typeof value === 'number' && source !== undefined && source.length > 15 && String(value) !== source;
    return isRounded && exact.rawJSON ? exact.rawJSON(source) : value;
  });
}

export function isObject(value: unknown): value is Record<string, unknown> {
  return typeof value === 'object' && value !== null && !Array.isArray(value) && !exact.isRawJSON?.(value);
}

/** Parses user input as a JSON object. `what` names the input in the error message. */
export function parseObject(text: string, what: string): Record<string, unknown> {
  let value: unknown;
  try {
    value = parseExact(text.replace(/^\uFEFF/, ''));
  } catch (cause) {
    throw new Error(`${what} is not valid JSON: ${cause instanceof Error ? cause.message : ''}`, { cause });
  }
  if (!isObject(value)) throw new Error(`${what} must be a JSON object, such as {"name": "value"}`);
  return value;
}

export function pretty(value: unknown): string {
  return JSON.stringify(value, null, 2);
}
