import type { Schemas } from '$lib/api';
import type { Tone } from '$lib/ui';

export type Alert = Schemas['Alert'];
export type Delivery = Schemas['Delivery'];

const STATES: Partial<Record<string, Tone>> = {
  pending: 'idle',
  firing: 'bad',
  acknowledged: 'warn',
  silenced: 'info',
  resolved: 'ok',
};
const SEVERITIES: Partial<Record<string, Tone>> = { critical: 'bad', warning: 'warn' };
const CAUSES: Partial<Record<string, string>> = { ours: 'Platform', theirs: 'Device or network' };

export const stateTone = (state: string): Tone => STATES[state] ?? 'idle';
export const severityTone = (alert: Alert): Tone => SEVERITIES[alert.severity] ?? 'idle';
export const causeLabel = (alert: Alert): string | undefined => CAUSES[alert.cause ?? ''];
