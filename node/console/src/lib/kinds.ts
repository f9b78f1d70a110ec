/** Display settings for each resource kind. Only the node validates resources. */
import type { Resource, Spec } from './catalog';
import { bytes, humanize } from './format';
import { isObject } from './json';
import { link } from './links';

export interface Kind {
  label: string;
  /** The name in resource files and in `umbel ctl`. */
  singular: string;
  about: string;
  /** Fields of `spec` that the list shows. */
  columns: string[];
  /** A valid spec, for the command that an empty list shows. */
  example: Spec;
  /** Whether a new form contains the example, because the schema does not describe the document's structure. */
  startsWithExample?: boolean;
  /** The values of a new form. */
  initial?: Spec;
  onlyName?: string;
  /** The command that creates the first resource. Default: `umbel ctl apply`. */
  command?: string;
  /** The page that lists these resources. Default: the catalog. */
  home?: string;
}

export const KINDS: Record<string, Kind> = {
  streams: {
    label: 'Streams',
    singular: 'stream',
    about: 'A stream selects telemetry messages by topic, identifies their device and decodes their payload.',
    columns: ['topics'],
    example: { topics: ['plant/{device}/climate'] },
  },
  profiles: {
    label: 'Profiles',
    singular: 'profile',
    about: 'A profile maps the topics and payloads of third-party devices to telemetry, shadows and commands.',
    columns: ['description'],
    example: {
      messages: [{ topics: ['plugs/{device}/state'], metrics: [{ pointer: '/watts' }], shadow: { on: '{/on}' } }],
      commands: { switch: { topic: 'plugs/{device}/set', parameters: { on: { type: 'boolean' } }, text: '{on}' } },
    },
    command: 'umbel ctl profile apply hive-cam',
  },
  rules: {
    label: 'Rules',
    singular: 'rule',
    about: 'A rule filters and reshapes messages with SQL, and republishes them or sends them to a sink.',
    columns: ['sql', 'disabled'],
    example: { sql: 'SELECT * FROM "plant/+" WHERE temp > 30', actions: [{ type: 'republish', topic: 'alarms' }] },
    home: link.resource('rules'),
  },
  artifacts: {
    label: 'Firmware',
    singular: 'artifact',
    about: 'An artifact is a firmware file that a rollout installs on devices.',
    columns: ['version', 'device_types', 'size'],
    example: {},
    command: 'umbel ctl artifact upload door-2.1 door.bin --version 2.1',
    home: link.resource('artifacts'),
  },
  authorizers: {
    label: 'Authorizers',
    singular: 'authorizer',
    about: 'An authorizer is an external service that authenticates MQTT clients, or the apps of customers.',
    columns: ['type', 'url', 'clients', 'role'],
    example: { type: 'http', url: 'https://auth.example.com/mqtt' },
  },
  sinks: {
    label: 'Sinks',
    singular: 'sink',
    about: 'A sink forwards telemetry to Kafka, Postgres, a webhook, Lambda, SQS or another broker.',
    columns: ['type', 'streams', 'topics'],
    example: { type: 'webhook', url: 'http://localhost:9000/telemetry', streams: ['*'] },
    home: link.resource('sinks'),
  },
  'alert-rules': {
    label: 'Alert rules',
    singular: 'alert-rule',
    about: 'An alert rule defines the condition under which an alert fires.',
    columns: ['type', 'by', 'above', 'for', 'severity', 'disabled'],
    example: { type: 'offline', by: 'site', above: '50%', min_devices: 5, for: '60s', severity: 'critical' },
    home: '/alerts?tab=rules',
  },
  channels: {
    label: 'Channels',
    singular: 'channel',
    about: 'A channel sends alert notifications by webhook, Slack, Telegram, e-mail or MQTT.',
    columns: ['type', 'min_severity', 'disabled'],
    example: { type: 'webhook', url: 'http://localhost:9000/alerts' },
    home: '/alerts?tab=channels',
  },
  silences: {
    label: 'Silences',
    singular: 'silence',
    about: 'A silence suppresses the notifications of matching alerts for a period.',
    columns: ['rule', 'group', 'devices', 'ends_at', 'comment'],
    example: { group: 'eu-north', ends_at: '2030-01-31T12:00:00Z', comment: 'planned maintenance' },
    home: '/alerts?tab=silences',
  },
  groups: {
    label: 'Groups',
    singular: 'group',
    about: 'A group is a set of devices. Add devices to it individually, or define its members with a query.',
    columns: ['query', 'parent', 'description'],
    example: { query: 'type:camera site:hq' },
    home: link.resource('groups'),
  },
  types: {
    label: 'Types',
    singular: 'type',
    about: 'A type describes the fields of similar devices, such as heat pumps or meters.',
    columns: ['description', 'deprecated'],
    example: { description: 'Cameras of the second generation' },
  },
  commands: {
    label: 'Commands',
    singular: 'command',
    about: 'A command defines the payload that devices receive when you send the command by name.',
    columns: ['description', 'payload'],
    example: { payload: { command: 'reboot', delay: 5 } },
  },
  policies: {
    label: 'Policies',
    singular: 'policy',
    startsWithExample: true,
    about: 'A policy defines the MQTT permissions of devices and apps.',
    columns: [],
    example: {
      Version: '2012-10-17',
      Statement: [{ Effect: 'Allow', Action: 'iot:Publish', Resource: 'arn:aws:iot:*:*:topic/reports/*' }],
    },
  },
  settings: {
    label: 'Settings',
    singular: 'setting',
    onlyName: 'events',
    about:
      'The setting events selects which AWS registry events Umbel publishes. The setting hold keeps older rollouts, jobs and commands from devices until you delete it.',
    columns: [],
    example: { thing: true },
  },
  sites: {
    label: 'Sites',
    singular: 'site',
    about: 'A site is a physical location with devices.',
    columns: ['address', 'time_zone'],
    example: { address: '1 Main St', time_zone: 'Europe/Berlin', zones: [{ name: 'lobby', floors: [0] }] },
    home: '/sites',
  },
  configurations: {
    label: 'Configurations',
    singular: 'configuration',
    initial: { versions: { 'v1.0': {} } },
    about:
      'A configuration holds versioned device settings. When you create it, all devices of its type and site receive the active version immediately.',
    columns: ['type', 'site', 'active'],
    example: { type: 'sensor', active: 'v1.0', versions: { 'v1.0': { interval: 30 } } },
    home: '/configurations',
  },
  rollouts: {
    label: 'Rollouts',
    singular: 'rollout',
    startsWithExample: true,
    about: 'A rollout applies one change to many devices, in stages.',
    columns: ['description'],
    example: { draft: true, targets: { query: 'site:hq' }, action: { command: { name: 'reboot' } } },
    home: '/rollouts',
  },
  templates: {
    label: 'Templates',
    singular: 'template',
    startsWithExample: true,
    about: 'A provisioning template defines the ID, attributes and policies of a new device, in the AWS IoT format.',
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
    label: 'CAs',
    singular: 'authority',
    about:
      'All nodes trust these certificate authorities (CAs). A CA that has a private key also issues device certificates.',
    columns: ['site', 'key', 'bootstrap', 'newcomers', 'description'],
    example: { certificate: '-----BEGIN CERTIFICATE-----\n…\n-----END CERTIFICATE-----\n', newcomers: 'register' },
    command: 'umbel ca create fleet',
    home: '/provisioning/authorities',
  },
  roles: {
    label: 'Roles',
    singular: 'role',
    about:
      'A role is a set of permissions. The roles viewer, operator and admin are built in. A custom role can be limited to some devices.',
    columns: ['devices', 'rights', 'end_user', 'description'],
    example: { devices: 'site:hq', rights: [{ kinds: ['devices', 'shadows'], verbs: ['read', 'write'] }] },
    home: '/admin/roles',
  },
  users: {
    label: 'Users',
    singular: 'user',
    about: 'A user can log in to the console and the API.',
    columns: [],
    example: {},
    home: '/admin/users',
  },
  tokens: {
    label: 'Tokens',
    singular: 'token',
    about: 'Programs authenticate with an API token.',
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

/** The name of one resource in a sentence. */
export function nounOf(kinds: string): string {
  return kinds === 'authorities' ? 'CA' : humanize(kindOf(kinds).singular);
}

export function listUrl(kinds: string): string {
  return kindOf(kinds).home ?? `/catalog/${kinds}`;
}

/** The URL of a resource's detail page. */
export function detailUrl(kinds: string, name: string): string {
  const hasOwn = ['sites', 'configurations', 'rollouts'].includes(kinds);
  return hasOwn ? `/${kinds}/${encodeURIComponent(name)}` : link.resource(kinds, name);
}

/** Formats a field of a spec as one line. */
export function formatCell(resource: Resource, member: string): string {
  const text = (value: unknown): string => {
    if (typeof value === 'boolean') return value ? 'yes' : 'no';
    if (member === 'size' && typeof value === 'number') return bytes(value);
    if (Array.isArray(value)) return value.map(text).join(value.some(isObject) ? '; ' : ', ');
    if (member === 'rights' && isObject(value)) return `${text(value.verbs)}: ${text(value.kinds)}`;
    return typeof value === 'string' ? value : value == null ? '' : JSON.stringify(value);
  };
  return text(resource.spec[member]);
}

/** The example command that an empty list shows. */
export function exampleCommand(kinds: string): string {
  const { singular, example, command, onlyName } = kindOf(kinds);
  const document = JSON.stringify({ kind: singular, name: onlyName ?? 'first', spec: example });
  return (
    command ??
    (document.length < 220 ? `echo '${document}' | umbel ctl apply -f -` : `umbel ctl apply -f ${singular}.yaml`)
  );
}
