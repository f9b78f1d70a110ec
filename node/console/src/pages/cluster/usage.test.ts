import { expect, test } from 'vitest';
import { nodeLines, total, type Measure, type Sample, type Usage } from './usage';

const connections: Measure = (sample) => sample.connections;

/** Each node has its connections by time. */
function usage(nodes: Record<number, number | null>[], missing_nodes: number[] = []): Usage {
  const items = nodes.map((values, index) => ({
    node: index + 1,
    samples: Object.entries(values).map(
      ([time, connections]) => ({ at: new Date(Number(time) * 1000).toISOString(), connections }) as Sample,
    ),
  }));
  return { interval_seconds: 5, items, missing_nodes };
}

test('a total is exact only if every node has a value', () => {
  expect(total(usage([{ 0: 9, 5: 2 }, { 5: 3 }]), connections)).toBe('5');
  expect(total(usage([{ 5: 0 }]), connections)).toBe('0');
  expect(total(usage([{ 5: 2 }, { 5: null }]), connections)).toBe('≥ 2');
  expect(total(usage([{ 5: 2 }, {}]), connections)).toBe('≥ 2');
  expect(total(usage([{ 5: 0 }], [2]), connections)).toBe('unknown');
});

test('missed samples are a gap, and a missing node stays in the legend', () => {
  expect(nodeLines(usage([{ 0: 1, 5: 2, 30: 3 }], [2]), connections)).toEqual([
    { label: 'Node 1', times: [0, 5, 10, 30], values: [1, 2, null, 3] },
    { label: 'Node 2', times: [], values: [] },
  ]);
});
