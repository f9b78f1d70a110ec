/** JSON whose numbers keep every digit: what people edit must not come back with 64-bit ids rounded. */

/** Not yet in every browser, nor in TypeScript's library. Without it, numbers are as JavaScript has them. */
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

/** The object that somebody typed; `what` names it in the complaint. */
export function parseObject(text: string, what: string): Record<string, unknown> {
  let value: unknown;
  try {
    value = parseExact(text.replace(/^\uFEFF/, ''));
  } catch (cause) {
    throw new Error(`${what} is not JSON: ${cause instanceof Error ? cause.message : ''}`, { cause });
  }
  if (!isObject(value)) throw new Error(`${what} has to be a JSON object, like {"name": "value"}`);
  return value;
}

export function pretty(value: unknown): string {
  return JSON.stringify(value, null, 2);
}
