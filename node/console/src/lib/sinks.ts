import type { Tone } from './ui';

const SINK_TONES: Record<string, Tone> = { ok: 'ok', failing: 'bad', paused: 'idle', starting: 'info' };

/** A healthy sink with a warning has no input, so it does not show as "ok". */
export function sinkState({ state, warning }: { state: string; warning?: string | null }): {
  tone: Tone;
  label: string;
} {
  if (state === 'ok' && warning) return { tone: 'warn', label: 'idle' };
  return { tone: SINK_TONES[state] ?? 'idle', label: state };
}
