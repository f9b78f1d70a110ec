import { expect, test } from 'vitest';
import { blockingExpiry } from './device/certificates';
import { differences } from './diff';
import { csvLine } from './download';
import { duration, partialCount, percent, relativeHour, timestamp } from './format';
import { allOf, parseSyntaxError, term, tokenAtCaret } from './query';
import { stageSizes } from './rollouts';
import { sinkState } from './sinks';
import { targetQuery, nextVersion, versions } from './versions';

test('a quoted value matches literally in a query', () => {
  expect(term('site', 'plant-7')).toBe('site:plant-7');
  expect(term('site', '-x')).toBe('site:"-x"');
  expect(term('site', 'OR')).toBe('site:"OR"');
  expect(term('site', 'a* "b" \\')).toBe('site:"a* \\"b\\" \\\\"');
});

test('combining queries preserves the precedence of OR', () => {
  expect(allOf('site:a OR site:b', 'state:offline')).toBe('(site:a OR site:b) state:offline');
  expect(allOf('site:(a OR b)', '*', '', 'type:"x OR y"')).toBe('site:(a OR b) type:"x OR y"');
});

test('completion knows whether a field or a value is being typed', () => {
  expect(tokenAtCaret('site:hq sta')).toEqual({ prefix: 'sta', from: 8 });
  expect(tokenAtCaret('state:(offline OR st')).toEqual({ field: 'state', prefix: 'st', from: 18 });
  expect(tokenAtCaret('site:"north h')).toEqual({ field: 'site', prefix: 'north h', from: 5 });
  expect(parseSyntaxError('column 8: never closed')).toEqual({ column: 8, cause: 'never closed' });
});

test('a percentage is never rounded to 0% or 100%', () => {
  expect([0, 1, 50_000, 995_000, 999_999, 1_000_000].map((part) => percent(part, 1_000_000))).toEqual([
    '0%',
    '<0.1%',
    '5%',
    '99.5%',
    '>99.9%',
    '100%',
  ]);
});

test('times are short, and exact on demand', () => {
  expect([999, 59_000, 61_000, 4_800_000, 4 * 86_400_000].map(duration)).toEqual([
    '0 s',
    '59 s',
    '1 min',
    '1 h 20 min',
    '4 d',
  ]);
  expect(timestamp('2027-01-31T23:00:00.900+01:00', true)).toBe('2027-01-31 22:00:00 UTC');
});

test('a CSV export escapes spreadsheet formulas', () => {
  expect(csvLine(['=1+1', ' @x', '-3.5', 'a;"b"', 'x\ny'])).toBe(`'=1+1,' @x,-3.5,"a;""b""","x\ny"\r\n`);
});

test.each([';', ',', '|', '\t', '\r', '\n'])('an export guards a formula after the separator %j', (separator) => {
  for (const cell of [`a${separator}=SUM(1)`, `${separator}+1`, `a${separator} "@x`, `=1${separator}-2+3`]) {
    const parts = csvLine([cell]).split(separator);
    expect(
      parts.filter((part) => /^[\s"]*[=+\-@]/.test(part)),
      cell,
    ).toEqual([]);
  }
  expect(csvLine([`a${separator}b=1`])).not.toContain("'");
});

test('an incomplete count is a lower bound, and never zero', () => {
  expect([partialCount(0, []), partialCount(1200, [3]), partialCount(0, [3])]).toEqual(['0', '≥ 1,200', 'unknown']);
});

test('differences are reported per field, for any field name', () => {
  expect(differences({ a: { b: 1, c: [1] }, d: {} }, { a: { b: 2, c: [1] }, constructor: null })).toEqual([
    { path: 'a.b', before: 1, after: 2 },
    { path: 'constructor', before: undefined, after: null },
    { path: 'd', before: {}, after: undefined },
  ]);
});

test('stage sizes match those that the node computes', () => {
  const stages = [{ size: 10 }, { size: '7%' }, { size: '50%' }, { size: '100%' }];
  expect(stageSizes(stages, { succeeded: 28, failed: 2, waiting: 70, skipped: 5 })).toEqual([
    { size: 10, released: 10 },
    { size: 0, released: 0 },
    { size: 40, released: 20 },
    { size: 50, released: 0 },
  ]);
});

test('versions compare as numbers', () => {
  const spec = { site: 'north hall', type: '*', versions: { 'v2.9': {}, 'v2.10': {}, 'v1.0': {} } };
  expect(versions(spec)).toEqual(['v2.10', 'v2.9', 'v1.0']);
  expect([nextVersion(spec), targetQuery(spec)]).toEqual(['v2.11', 'site:"north hall"']);
});

test('a time that is rounded to the hour shows no minutes', () => {
  expect(relativeHour(0, 43 * 60_000)).toBe('in the last hour');
  expect(relativeHour(0, 103 * 60_000)).toBe('about 1 h ago');
});

test('a sink without input is idle, unless it fails', () => {
  expect(sinkState({ state: 'ok' }).label).toBe('ok');
  expect(sinkState({ state: 'ok', warning: 'no input' }).label).toBe('idle');
  expect(sinkState({ state: 'failing', warning: 'no input' }).label).toBe('failing');
});

test('an expired certificate is reported until the device uses a valid one', () => {
  const now = Date.parse('2027-03-01');
  const expired = { status: 'active', not_after: '2027-02-01' } as const;
  const valid = { status: 'active', not_after: '2028-02-01' } as const;
  expect(blockingExpiry([expired], now)).toBe(Date.parse('2027-02-01'));
  expect(blockingExpiry([{ ...expired, last_used: '2027-01-31' }, valid], now)).toBe(Date.parse('2027-02-01'));
  expect(blockingExpiry([expired, { ...valid, last_used: '2027-02-02' }], now)).toBeUndefined();
});
