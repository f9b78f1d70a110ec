import type { Schemas } from './api';
import { partialCount } from './format';
import type { Tone } from './ui';

export const NODE_TONES: Record<Schemas['NodeState'], Tone> = {
  down: 'bad',
  unreachable: 'bad',
  degraded: 'warn',
  draining: 'info',
  drained: 'idle',
  up: 'ok',
};

export const SHARD_TONES: Record<Schemas['ShardState'], Tone> = {
  'no-quorum': 'bad',
  'no-owner': 'bad',
  degraded: 'warn',
  moving: 'info',
  ok: 'ok',
};

/** Lists the nodes that did not respond. The API returns zero for their counts, and omits their start time. */
export function unresponsiveNodes(nodes: Schemas['Node'][]): number[] {
  return nodes.filter((node) => !node.started_at).map((node) => node.id);
}

/** Formats a count that only the node itself can report. */
export function nodeCount(node: Schemas['Node'], field: 'connections' | 'owned' | 'lag'): string {
  return partialCount(node[field], unresponsiveNodes([node]));
}
