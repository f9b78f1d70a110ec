/** Why a device is not there, in words, and whose fault that probably is. */
import type { Schemas } from './api';
import { words } from './format';
import type { Tone } from './ui/tone';

export type State = Schemas['State'];
export type Blame = 'cluster' | 'network' | 'site' | 'device' | 'access' | 'operator';

export const STATES: Record<State, { tone: Tone; label: string }> = {
  online: { tone: 'ok', label: 'online' },
  stale: { tone: 'warn', label: 'stale' },
  offline: { tone: 'bad', label: 'offline' },
  never: { tone: 'idle', label: 'never seen' },
};

const REASONS: Record<string, [text: string, blame?: Blame]> = {
  NEVER_CONNECTED: ['never connected'],
  CONNECTED: ['connected'],
  HEARD_AGAIN: ['heard again'],
  GATEWAY_LOST: ['its node was lost', 'cluster'],
  SERVER_ERROR: ['error in the node', 'cluster'],
  SERVER_INITIATED_DISCONNECT: ['closed by the node', 'cluster'],
  THROTTLED: ['sent too much', 'device'],
  HEARTBEAT_LATE: ['heartbeats stopped', 'network'],
  SITE_AWAY: ['its site does not sync', 'site'],
  MQTT_KEEP_ALIVE_TIMEOUT: ['keep-alive timeout', 'network'],
  CONNECTION_LOST: ['connection lost', 'network'],
  CLIENT_INITIATED_DISCONNECT: ['said goodbye', 'device'],
  CLIENT_ERROR: ['broke the protocol', 'device'],
  DUPLICATE_CLIENTID: ['another client took its name', 'device'],
  AUTH_ERROR: ['not let in any more', 'access'],
  FORBIDDEN_ACCESS: ['forbidden by its policy', 'access'],
  WEBSOCKET_TTL_EXPIRATION: ['its WebSocket expired', 'access'],
  CUSTOMAUTH_TTL_EXPIRATION: ['its authorisation expired', 'access'],
  API_INITIATED_DISCONNECT: ['disconnected over the API', 'operator'],
};

export const BLAME: Record<Blame, { short: string; advice: string }> = {
  cluster: { short: 'Our side', advice: 'Look at the nodes of the cluster first.' },
  network: { short: 'Their side', advice: 'They fell silent without a goodbye: check power and network there.' },
  site: {
    short: 'Site away',
    advice: 'The devices may be fine: check the line to their site, and the Umbel that runs there.',
  },
  device: { short: 'Their side', advice: 'The devices ended their connections, or caused their end.' },
  access: { short: 'Access', advice: 'Check their certificates and policies.' },
  operator: { short: 'On purpose', advice: 'The audit log says who did it.' },
};

export function reasonText(reason: string | null | undefined): string {
  return reason ? (REASONS[reason]?.[0] ?? words(reason)) : '';
}

export function blameOf(reason: string): Blame | undefined {
  return REASONS[reason]?.[1];
}
