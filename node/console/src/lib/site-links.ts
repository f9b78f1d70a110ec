/** Labels for the link between an edge site and the cloud. */
import type { Schemas } from './api';
import { count } from './format';
import type { Tone } from './ui/tone';

const TONES: Record<string, Tone> = { connected: 'ok', behind: 'warn', failing: 'bad', silent: 'bad' };

export function linkStatus({ state }: Schemas['SiteLink']): { tone: Tone; label: string } {
  return { tone: TONES[state] ?? 'idle', label: state };
}

export function formatBacklog(link: Schemas['SiteLink']): string {
  return count(link.to_send) + (link.events_to_send ? ', plus events' : '');
}
