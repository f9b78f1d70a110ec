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

/** Parses a JSON number and keeps its spelling. Returns `undefined` for other text, or if the browser would change it. */
export function parseNumber(text: string): unknown {
  if (!/^-?(0|[1-9]\d*)(\.\d+)?(e[-+]?\d+)?$/i.test(text)) return undefined;
  return String(Number(text)) === text ? Number(text) : exact.rawJSON?.(text);
}

/** Like `parseExact`, but also keeps `1.0`, which the node distinguishes from `1`. Do not calculate with the result. */
export function parseVerbatim(text: string): unknown {
  return JSON.parse(text, (_name, value: unknown, context?: { source?: string }) => {
    if (typeof value !== 'number') return value;
    const kept = parseNumber(context?.source ?? '');
    if (kept === undefined && Math.abs(value) > Number.MAX_SAFE_INTEGER) {
      throw new Error(
        'This browser would round a large number in this resource. Update the browser, or use umbel ctl.',
      );
    }
    return kept ?? value;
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
