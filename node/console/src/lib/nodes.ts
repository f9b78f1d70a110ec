import type { Schemas } from './api';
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
