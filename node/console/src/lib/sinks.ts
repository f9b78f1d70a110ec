import type { Tone } from './ui';

export const SINK_TONES: Record<string, Tone> = { ok: 'ok', failing: 'bad', paused: 'idle', starting: 'info' };
