/** Converts the nodes' usage samples to chart lines and totals. */
import type { Schemas } from '$lib/api';
import { partialCount } from '$lib/format';
import { seconds, type Line } from '../telemetry/series';

export type Usage = Schemas['ClusterUsage'];
export type Sample = Schemas['UsageSample'];
export type Measure = (sample: Sample) => number | null | undefined;

/** The number of samples that a node takes per minute. */
export const SAMPLES_PER_MINUTE = 12;

/** Lists all nodes by ID. A node that did not respond has no samples. */
export function nodesOf({ items, missing_nodes }: Usage): Usage['items'] {
  return [...items, ...missing_nodes.map((node) => ({ node, samples: [] }))].sort((a, b) => a.node - b.node);
}

export function nodeLines(usage: Usage, measure: Measure): Line[] {
  return nodesOf(usage).map(({ node, samples }) => {
    const rows = samples.flatMap((sample, at) => {
      const row = { time: seconds(sample.at), value: measure(sample) ?? null };
      const expected = seconds(samples[at - 1]?.at ?? sample.at) + usage.interval_seconds;
      return row.time > expected ? [{ time: expected, value: null }, row] : [row];
    });
    return { label: `Node ${node}`, times: rows.map(({ time }) => time), values: rows.map(({ value }) => value) };
  });
}

/** Formats the sum of the nodes' latest values. It is a lower bound if a node has no value. */
export function total(usage: Usage, measure: Measure): string {
  let sum = 0;
  const missing = [];
  for (const { node, samples } of nodesOf(usage)) {
    const [value] = samples.slice(-1).map(measure);
    if (value == null) missing.push(node);
    else sum += value;
  }
  return partialCount(Number(sum.toFixed(sum < 10 ? 1 : 0)), missing);
}
