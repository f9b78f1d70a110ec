/** Converts history buckets to chart data. */
import type { Answer } from '$lib/api';

export type History = Answer<'/api/v1/history'>;
type Bucket = Pick<History['points'][number], 'at' | 'avg' | 'min' | 'max' | 'count'>;

export type Columns = [seconds: number[], avg: (number | null)[], min: (number | null)[], max: (number | null)[]];

/** A gap of this many typical intervals breaks the line. */
const GAP = 4;

export function columns(points: Bucket[]): Columns {
  const times = points.map((point) => Date.parse(point.at) / 1000);
  const distances = times.map((time, at) => time - (times[at - 1] ?? time));
  const usual = distances.slice(1).toSorted((a, b) => a - b)[Math.floor((points.length - 2) / 2)] ?? Infinity;
  const rows = points.flatMap((point, at) => {
    const [time = 0, distance = 0] = [times[at], distances[at]];
    const row = { time, point: point as Bucket | undefined };
    return distance > GAP * usual ? [{ time: time - distance / 2, point: undefined }, row] : [row];
  });
  const column = (name: 'avg' | 'min' | 'max') => rows.map((row) => row.point?.[name] ?? null);
  return [rows.map((row) => row.time), column('avg'), column('min'), column('max')];
}

export function summary(points: Bucket[]): Omit<Bucket, 'at'> {
  const count = points.reduce((sum, point) => sum + point.count, 0);
  return {
    count,
    avg: points.reduce((sum, point) => sum + point.avg * (point.count / count), 0),
    min: Math.min(...points.map((point) => point.min)),
    max: Math.max(...points.map((point) => point.max)),
  };
}

const PLAIN = new Intl.NumberFormat('en', {
  maximumFractionDigits: 2,
  maximumSignificantDigits: 3,
  roundingPriority: 'morePrecision',
});

/** Formats a measured value compactly. */
export function reading(value: number): string {
  const size = Math.abs(value);
  return size !== 0 && (size < 1e-4 || size >= 1e15) ? value.toExponential(2) : PLAIN.format(value);
}
