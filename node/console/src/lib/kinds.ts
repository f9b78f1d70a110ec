/** What the general editor knows of each kind of the catalog. The node checks; this only shows. */
import type { Resource, Spec } from './catalog';
import { isObject } from './json';

export interface Kind {
  label: string;
  /** As in documents and `umbel ctl`. */
  singular: string;
  about: string;
  /** Members of `spec` that the list shows. */
  columns: string[];
  /** What a new one begins as. */
  example: Spec;
  /** What makes the first one, if not `umbel ctl apply`. */
  command?: string;
  /** The page that lists them, if it is not the catalog. */
  home?: string;
}

export const KINDS: Record<string, Kind> = {
  streams: {
    label: 'Streams',
    singular: 'stream',
    about: 'A stream says which messages are telemetry, whose they are and how to decode them.',
    columns: ['topics'],
    example: { topics: ['plant/{device}/climate'] },
  },
  profiles: {
    label: 'Profiles',
    singular: 'profile',
    about: 'A profile says how devices of somebody else speak, and how they are given commands.',
    columns: ['description'],
    example: {
      messages: [{ topics: ['plugs/{device}/state'], metrics: [{ pointer: '/watts' }], shadow: { on: '{/on}' } }],
      commands: { switch: { topic: 'plugs/{device}/set', parameters: { on: { type: 'boolean' } }, text: '{on}' } },
    },
    command: 'umbel ctl profile apply hive-cam',
  },
  sinks: {
    label: 'Sinks',
    singular: 'sink',
    about: 'A sink takes telemetry to Kafka, Postgres, a webhook or another broker.',
    columns: ['type', 'streams', 'topics'],
    example: { type: 'webhook', url: 'http://localhost:9000/telemetry', streams: ['*'] },
  },
  'alert-rules': {
    label: 'Alert rules',
    singular: 'alert-rule',
    about: 'A rule says when somebody has to look.',
    columns: ['type', 'by', 'above', 'for', 'severity', 'disabled'],
    example: { type: 'offline', by: 'site', above: '50%', min_devices: 5, for: '60s', severity: 'critical' },
  },
  channels: {
    label: 'Channels',
    singular: 'channel',
    about: 'A channel tells people of alerts: by webhook, Slack, Telegram, e-mail or MQTT.',
    columns: ['type', 'min_severity', 'disabled'],
    example: { type: 'webhook', url: 'http://localhost:9000/alerts' },
  },
  silences: {
    label: 'Silences',
    singular: 'silence',
    about: 'While a silence lasts, nobody is told of the alerts that it is for.',
    columns: ['rule', 'group', 'devices', 'ends_at', 'comment'],
    example: { group: 'eu-north', ends_at: '2030-01-31T12:00:00Z', comment: 'works' },
  },
  groups: {
    label: 'Groups',
    singular: 'group',
    about: 'Devices that belong together: put there by somebody, or found by a query.',
    columns: ['query', 'parent', 'description'],
    example: { query: 'type:camera site:hq' },
  },
  types: {
    label: 'Types',
    singular: 'type',
    about: 'What devices are.',
    columns: ['description', 'deprecated'],
    example: { description: 'Cameras of the second generation' },
  },
  commands: {
    label: 'Commands',
    singular: 'command',
    about: 'What is sent to a device under the name of a command.',
    columns: ['description', 'payload'],
    example: { payload: { command: 'reboot', delay: 5 } },
  },
  policies: {
    label: 'Policies',
    singular: 'policy',
    about: 'What devices and apps may do over MQTT.',
    columns: [],
    example: {
      Version: '2012-10-17',
      Statement: [{ Effect: 'Allow', Action: 'iot:Publish', Resource: 'arn:aws:iot:*:*:topic/reports/*' }],
    },
  },
  settings: {
    label: 'Settings',
    singular: 'setting',
    about: 'There is one, called events: which events of AWS are published.',
    columns: [],
    example: { thing: true },
  },
  sites: {
    label: 'Sites',
    singular: 'site',
    about: 'A place with devices.',
    columns: ['address', 'time_zone'],
    example: { address: '1 Main St', time_zone: 'Europe/Berlin', zones: [{ name: 'lobby', floors: [0] }] },
    home: '/sites',
  },
  configurations: {
    label: 'Configurations',
    singular: 'configuration',
    about:
      'What devices should run, in versions. All devices of its type and site get the active one as soon as it is made.',
    columns: ['type', 'site', 'active'],
    example: { type: 'sensor', active: 'v1.0', versions: { 'v1.0': { interval: 30 } } },
    home: '/configurations',
  },
  rollouts: {
    label: 'Rollouts',
    singular: 'rollout',
    about: 'One change for many devices, in stages.',
    columns: ['description'],
    example: { draft: true, targets: { query: 'site:hq' }, action: { command: { name: 'reboot' } } },
    home: '/rollouts',
  },
  templates: {
    label: 'Templates',
    singular: 'template',
    about: 'What a new device becomes that asks as on AWS.',
    columns: ['enabled', 'hook', 'policies', 'description'],
    example: {
      enabled: true,
      document: {
        Parameters: { SerialNumber: { Type: 'String' } },
        Resources: {
          device: { Type: 'AWS::IoT::Thing', Properties: { ThingName: { Ref: 'SerialNumber' } } },
          certificate: {
            Type: 'AWS::IoT::Certificate',
            Properties: { CertificateId: { Ref: 'AWS::IoT::Certificate::Id' }, Status: 'Active' },
          },
        },
      },
    },
    home: '/provisioning/templates',
  },
  authorities: {
    label: 'Authorities',
    singular: 'authority',
    about: 'Certificate authorities that all nodes trust. With a key, they sign for new devices.',
    columns: ['site', 'key', 'bootstrap', 'newcomers', 'description'],
    example: { certificate: '-----BEGIN CERTIFICATE-----\n…\n-----END CERTIFICATE-----\n', newcomers: 'register' },
    command: 'umbel ca create fleet',
    home: '/provisioning/authorities',
  },
  roles: {
    label: 'Roles',
    singular: 'role',
    about: 'viewer, operator and admin are built in. A role of your own can be for some devices only.',
    columns: ['devices', 'rights', 'description'],
    example: { devices: 'site:hq', rights: [{ kinds: ['devices', 'shadows'], verbs: ['read', 'write'] }] },
    home: '/admin/roles',
  },
  users: { label: 'Users', singular: 'user', about: 'Who may log in.', columns: [], example: {}, home: '/admin/users' },
  tokens: {
    label: 'Tokens',
    singular: 'token',
    about: 'What programs show.',
    columns: [],
    example: {},
    home: '/admin/tokens',
  },
};

export function isKind(kinds: string): boolean {
  return Object.hasOwn(KINDS, kinds);
}

export function kindOf(kinds: string): Kind {
  return KINDS[kinds] ?? { label: kinds, singular: kinds, about: '', columns: [], example: {} };
}

export function homeOf(kinds: string): string {
  return kindOf(kinds).home ?? `/catalog/${kinds}`;
}

/** The page that shows a resource best. */
export function pageOf(kinds: string, name: string): string {
  const hasOwn = ['sites', 'configurations', 'rollouts'].includes(kinds);
  return `${hasOwn ? '' : '/catalog'}/${kinds}/${encodeURIComponent(name)}`;
}

/** A member of a spec in one line. */
export function cell(resource: Resource, member: string): string {
  const text = (value: unknown): string => {
    if (typeof value === 'boolean') return value ? 'yes' : 'no';
    if (Array.isArray(value)) return value.map(text).join(value.some(isObject) ? '; ' : ', ');
    if (member === 'rights' && isObject(value)) return `${text(value.verbs)}: ${text(value.kinds)}`;
    return typeof value === 'string' ? value : value == null ? '' : JSON.stringify(value);
  };
  return text(resource.spec[member]);
}

/** What makes the first one of a kind. */
export function firstCommand(kinds: string): string {
  const { singular, example, command } = kindOf(kinds);
  const document = JSON.stringify({ kind: singular, name: kinds === 'settings' ? 'events' : 'first', spec: example });
  return (
    command ??
    (document.length < 220 ? `echo '${document}' | umbel ctl apply -f -` : `umbel ctl apply -f ${singular}.yaml`)
  );
}
