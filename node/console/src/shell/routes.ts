/** Maps paths to pages. The first segment of each path must also be listed in `node/http/src/console/mod.rs`. */
import type { Component } from 'svelte';
import type { IconName } from '$lib/ui/icons';

type Props = Record<string, string>;
type Module = { default: Component<Props> };

const PAGES = import.meta.glob<Module>('../pages/*/Page.svelte');

/** A path, the folder of its page, and fixed properties. `:name` also becomes a property of the page. */
const ROUTES: [pattern: string, page: string, fixed?: Props][] = [
  ['/', 'overview'],
  ['/alerts', 'alerts'],
  ['/alerts/:id', 'alerts'],
  ['/map', 'map'],
  ['/cameras', 'cameras'],
  ['/devices', 'devices'],
  ['/devices/:id', 'device'],
  ['/groups', 'groups'],
  ['/groups/:name', 'group'],
  ['/groups/:name/revisions', 'resource', { kinds: 'groups' }],
  ['/sites', 'sites'],
  ['/sites/:name', 'site'],
  ['/telemetry', 'telemetry'],
  ['/events', 'events'],
  ['/controllers', 'controllers'],
  ['/controllers/:tab', 'controllers'],
  ['/configurations', 'configurations'],
  ['/configurations/:name', 'configuration'],
  ['/rollouts', 'rollouts'],
  ['/rollouts/:name', 'rollout'],
  ['/firmware', 'resources', { kinds: 'artifacts' }],
  ['/firmware/:name', 'resource', { kinds: 'artifacts' }],
  ['/rules', 'resources', { kinds: 'rules' }],
  ['/rules/:name', 'resource', { kinds: 'rules' }],
  ['/sinks', 'resources', { kinds: 'sinks' }],
  ['/sinks/:name', 'resource', { kinds: 'sinks' }],
  ['/provisioning', 'provisioning'],
  ['/provisioning/:tab', 'provisioning'],
  ['/broker', 'broker'],
  ['/broker/:tab', 'broker'],
  ['/cluster', 'cluster'],
  ['/tools', 'tools'],
  ['/catalog', 'catalog'],
  ['/catalog/:kinds', 'catalog'],
  ['/catalog/:kinds/:name', 'resource'],
  ['/admin', 'admin'],
  ['/admin/:tab', 'admin'],
  ['/account', 'account'],
  ['/reference', 'reference'],
];

export interface Match {
  page: () => Promise<Module>;
  props: Props;
}

export function match(path: string): Match | undefined {
  const given = path.split('/').filter(Boolean);
  for (const [pattern, name, fixed] of ROUTES) {
    const wanted = pattern.split('/').filter(Boolean);
    const fits =
      wanted.length === given.length && wanted.every((part, at) => part.startsWith(':') || part === given[at]);
    const page = PAGES[`../pages/${name}/Page.svelte`];
    if (!fits || !page) continue;
    try {
      const named = wanted.flatMap((part, at) =>
        part.startsWith(':') ? [[part.slice(1), decodeURIComponent(given[at] ?? '')] as const] : [],
      );
      return { page, props: { ...fixed, ...Object.fromEntries(named) } };
    } catch {
      // Invalid percent-encoding.
      return undefined;
    }
  }
  return undefined;
}

export interface NavItem {
  label: string;
  href: string;
  icon: IconName;
  /** The shortcut key, pressed after `g`. */
  key: string;
  /** A user sees the entry with read permission for one of these areas. Empty: every user sees it. */
  areas: string[];
  /** The permission that the entry needs instead of `read`. */
  verb?: 'write';
  /** The profile of a device family. The entry appears only if that family is in use. */
  family?: string;
}

export const SECTIONS: { label: string; places: NavItem[] }[] = [
  {
    label: 'Monitor',
    places: [
      { label: 'Overview', href: '/', icon: 'overview', key: 'o', areas: ['devices', 'cluster'] },
      { label: 'Alerts', href: '/alerts', icon: 'alert', key: 'a', areas: ['alerts', 'alert-rules'] },
      { label: 'Map', href: '/map', icon: 'map', key: 'm', areas: ['devices'] },
      { label: 'Telemetry', href: '/telemetry', icon: 'chart', key: 't', areas: ['devices'] },
      { label: 'Events', href: '/events', icon: 'user', key: 'e', areas: ['events'] },
    ],
  },
  {
    label: 'Manage',
    places: [
      { label: 'Devices', href: '/devices', icon: 'device', key: 'd', areas: ['devices'] },
      { label: 'Groups', href: '/groups', icon: 'group', key: 'g', areas: ['groups', 'devices'] },
      { label: 'Sites', href: '/sites', icon: 'site', key: 's', areas: ['devices'] },
      {
        label: 'Cameras',
        href: '/cameras',
        icon: 'camera',
        key: 'v',
        areas: ['devices', 'events'],
        family: 'hive-cam',
      },
      { label: 'Controllers', href: '/controllers', icon: 'door', key: 'w', areas: ['devices'], family: 'f2' },
      { label: 'Provisioning', href: '/provisioning', icon: 'key', key: 'p', areas: ['certificates', 'templates'] },
    ],
  },
  {
    label: 'Update',
    places: [
      { label: 'Configurations', href: '/configurations', icon: 'configuration', key: 'c', areas: ['configurations'] },
      { label: 'Firmware', href: '/firmware', icon: 'firmware', key: 'f', areas: ['artifacts'] },
      { label: 'Rollouts', href: '/rollouts', icon: 'rollout', key: 'r', areas: ['rollouts'] },
    ],
  },
  {
    label: 'Integrate',
    places: [
      { label: 'Rules', href: '/rules', icon: 'rule', key: 'q', areas: ['rules'] },
      { label: 'Sinks', href: '/sinks', icon: 'sink', key: 'x', areas: ['sinks'] },
      { label: 'Live tools', href: '/tools', icon: 'terminal', key: 'l', areas: ['clients'], verb: 'write' },
      { label: 'API reference', href: '/reference', icon: 'code', key: 'i', areas: [] },
    ],
  },
  {
    label: 'Operate',
    places: [
      { label: 'Broker', href: '/broker', icon: 'broker', key: 'b', areas: ['clients', 'cluster'] },
      { label: 'Cluster', href: '/cluster', icon: 'cluster', key: 'n', areas: ['cluster'] },
      {
        label: 'Catalog',
        href: '/catalog',
        icon: 'catalog',
        key: 'k',
        areas: ['streams', 'profiles', 'authorizers', 'types', 'commands', 'policies', 'settings'],
      },
      { label: 'Admin', href: '/admin', icon: 'shield', key: 'u', areas: ['users', 'roles', 'tokens', 'audit'] },
    ],
  },
];
