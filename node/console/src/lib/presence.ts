/** Labels for presence states and reasons, and the likely cause of each reason. */
import type { Schemas } from './api';
import { humanize } from './format';
import type { Tone } from './ui/tone';

export type State = Schemas['State'];
export type FaultDomain = 'cluster' | 'network' | 'site' | 'device' | 'access' | 'operator';

export const STATES: Record<State, { tone: Tone; label: string }> = {
  online: { tone: 'ok', label: 'online' },
  stale: { tone: 'warn', label: 'stale' },
  offline: { tone: 'bad', label: 'offline' },
  never: { tone: 'idle', label: 'never seen' },
};

const REASONS: Record<string, [text: string, faultDomain?: FaultDomain]> = {
  NEVER_CONNECTED: ['never connected'],
  CONNECTED: ['connected'],
  HEARD_AGAIN: ['active again'],
  GATEWAY_LOST: ['gateway node down', 'cluster'],
  SERVER_ERROR: ['server error', 'cluster'],
  SERVER_INITIATED_DISCONNECT: ['disconnected by server', 'cluster'],
  THROTTLED: ['rate limit or quota exceeded', 'device'],
  HEARTBEAT_LATE: ['heartbeat timeout', 'network'],
  SITE_AWAY: ['edge site not syncing', 'site'],
  MQTT_KEEP_ALIVE_TIMEOUT: ['keep-alive timeout', 'network'],
  CONNECTION_LOST: ['connection lost', 'network'],
  CLIENT_INITIATED_DISCONNECT: ['disconnected by client', 'device'],
  CLIENT_ERROR: ['protocol error', 'device'],
  DUPLICATE_CLIENTID: ['duplicate client ID', 'device'],
  AUTH_ERROR: ['not authorized', 'access'],
  FORBIDDEN_ACCESS: ['denied by policy', 'access'],
  WEBSOCKET_TTL_EXPIRATION: ['WebSocket session expired', 'access'],
  CUSTOMAUTH_TTL_EXPIRATION: ['authorization expired', 'access'],
  API_INITIATED_DISCONNECT: ['disconnected through the API', 'operator'],
};

export const FAULT_DOMAINS: Record<FaultDomain, { short: string; advice: string }> = {
  cluster: { short: 'Platform', advice: 'Check the nodes of the cluster first.' },
  network: { short: 'Device or network', advice: 'The devices stopped responding. Check their power and network.' },
  site: {
    short: 'Site link',
    advice: 'The devices may still be running. Check the link to the edge site, and the Umbel nodes at that site.',
  },
  device: {
    short: 'Device or network',
    advice: 'The devices closed their connections, or caused Umbel to close them.',
  },
  access: { short: 'Authorization', advice: 'Check the certificates and policies of the devices.' },
  operator: { short: 'Operator', advice: 'The audit log shows which user disconnected the devices.' },
};

export function reasonText(reason: string | null | undefined): string {
  return reason ? (REASONS[reason]?.[0] ?? humanize(reason)) : '';
}

export function faultDomainOf(reason: string): FaultDomain | undefined {
  return REASONS[reason]?.[1];
}
