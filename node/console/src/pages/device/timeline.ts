/** Labels and tones for timeline entries. */
import type { ResponseBody } from '$lib/api';
import { labelOf, type DeviceFields } from '$lib/fields/labels';
import { isObject } from '$lib/json';
import { capitalize } from '$lib/format';
import { reasonText, STATES, type State } from '$lib/presence';
import type { Tone } from '$lib/ui';

export type TimelinePage = ResponseBody<'/api/v1/devices/{id}/timeline'>;
type Entry = TimelinePage['items'][number];

const EXECUTIONS: Partial<Record<string, Tone>> = {
  succeeded: 'ok',
  failed: 'bad',
  rejected: 'bad',
  timed_out: 'bad',
  expired: 'warn',
  sent: 'info',
  in_progress: 'info',
  reverting: 'info',
};

export function executionTone(status: string): Tone {
  return EXECUTIONS[status.toLowerCase()] ?? 'idle';
}

/** `fields` provides the labels of states. */
export function describeEntry({ kind, summary, details }: Entry, fields?: DeviceFields): { tone: Tone; text: string } {
  const { state, reason, status } = isObject(details) ? details : {};
  if (kind === 'presence' && typeof state === 'string' && state in STATES) {
    const { tone, label } = STATES[state as State];
    const why =
      typeof reason === 'string' && (state === 'offline' || state === 'stale') ? `: ${reasonText(reason)}` : '';
    return { tone, text: capitalize(label) + why };
  }
  if (kind === 'event' && typeof state === 'string' && summary.startsWith(`${state}: `)) {
    return { tone: 'info', text: labelOf(fields, state).label + summary.slice(state.length) };
  }
  if (kind === 'event') return { tone: 'info', text: summary };
  const tone = kind === 'error' ? 'warn' : typeof status === 'string' ? executionTone(status) : 'idle';
  return { tone, text: capitalize(summary) };
}
