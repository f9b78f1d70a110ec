/** Display formats for numbers and times. */

const INTEGER_FORMAT = new Intl.NumberFormat('en');
const UNITS = [
  ['d', 86_400_000],
  ['h', 3_600_000],
  ['min', 60_000],
  ['s', 1000],
] as const;

export function count(value: number): string {
  return INTEGER_FORMAT.format(value);
}

export const UNKNOWN = 'unknown';

/** Formats a count. If shards or nodes are `missing`, the count is a lower bound, and zero means unknown. */
export function partialCount(value: number, missing: number[] | undefined): string {
  if (!missing?.length) return count(value);
  return value > 0 ? `≥ ${count(value)}` : UNKNOWN;
}

/** `plural(2, 'device')` is "2 devices". */
export function plural(value: number, one: string, many = `${one}s`): string {
  return `${count(value)} ${value === 1 ? one : many}`;
}

/** Formats a percentage. Never rounds to 0% or 100%. */
export function percent(part: number, whole: number): string {
  if (whole <= 0) return '–';
  const share = (100 * part) / whole;
  if (share > 0 && share < 0.1) return '<0.1%';
  if (share < 100 && share > 99.9) return '>99.9%';
  return `${Number(share.toFixed(share < 10 || share > 99 ? 1 : 0))}%`;
}

/** Milliseconds in one unit, or in two where one would be too coarse: "45 s", "1 h 20 min", "12 d". */
export function duration(ms: number): string {
  const length = Math.abs(ms);
  const index = UNITS.findIndex(([, size]) => length >= size);
  const [unit, next] = [UNITS[index], UNITS[index + 1]];
  if (!unit) return '0 s';
  const whole = Math.floor(length / unit[1]);
  const rest = next && index < 2 && whole < 3 ? Math.floor((length % unit[1]) / next[1]) : 0;
  return next && rest > 0 ? `${whole} ${unit[0]} ${rest} ${next[0]}` : `${count(whole)} ${unit[0]}`;
}

export function relative(at: number, now: number): string {
  if (Math.abs(now - at) < 5000) return 'just now';
  return at < now ? `${duration(now - at)} ago` : `in ${duration(at - now)}`;
}

/** Like `relative`, for a time that the node has rounded down to the hour. */
export function relativeHour(at: number, now: number): string {
  const hour = 3_600_000;
  const hours = Math.floor((now - at) / hour);
  return hours < 1 ? 'in the last hour' : `about ${duration(hours * hour)} ago`;
}

export function bytes(value: number): string {
  const power = Math.min(4, Math.floor(Math.log2(Math.max(value, 1)) / 10));
  const scaled = value / 1024 ** power;
  return `${Number(scaled.toFixed(scaled < 10 ? 1 : 0))} ${['B', 'KiB', 'MiB', 'GiB', 'TiB'][power] ?? ''}`;
}

/** "2027-01-31 22:00:00 UTC", or the local time with its offset. */
export function timestamp(at: string | number, utc: boolean): string {
  const date = new Date(at);
  if (Number.isNaN(date.getTime())) return String(at);
  const offset = utc ? 0 : -date.getTimezoneOffset();
  const text = new Date(date.getTime() + offset * 60_000).toISOString().slice(0, 19).replace('T', ' ');
  const two = (value: number) => String(Math.floor(value)).padStart(2, '0');
  const zone = `${offset < 0 ? '−' : '+'}${two(Math.abs(offset) / 60)}:${two(Math.abs(offset) % 60)}`;
  return `${text} ${utc ? 'UTC' : zone}`;
}

/** Converts an API identifier to words: `rolling_back` becomes "rolling back". */
export function humanize(name: string): string {
  return name.replace(/[_-]/g, ' ').toLowerCase();
}

export function capitalize(text: string): string {
  return text.charAt(0).toUpperCase() + text.slice(1);
}

const ACRONYMS = /\b(arn|aws|ca|gps|http|id|mqtt|sha256|sasl|sni|sql|tls|url)(?=s?\b)/g;

/** The label of an API field: `client_id` becomes "Client ID". */
export function fieldLabel(name: string): string {
  return capitalize(
    humanize(name)
      .replace(ACRONYMS, (word) => word.toUpperCase())
      .replace(/\bqos\b/, 'QoS'),
  );
}
