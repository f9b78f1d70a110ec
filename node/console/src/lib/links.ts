/** URLs of pages. */
const part = encodeURIComponent;

/** The resource kinds that have their own menu entry. */
const KIND_PATHS = new Map([
  ['groups', '/groups'],
  ['artifacts', '/firmware'],
  ['rules', '/rules'],
  ['sinks', '/sinks'],
]);
const kindPath = (kinds: string) => KIND_PATHS.get(kinds) ?? `/catalog/${kinds}`;

/** Maps a path of release 0.3, which listed every kind under `/catalog`, to the current one. */
export function canonicalPath(path: string): string {
  return path.replace(/^\/catalog\/([^/]+)/, (_, kinds: string) => kindPath(kinds));
}

export const link = {
  device: (id: string) => `/devices/${part(id)}`,
  devices: (query = '') => (query ? `/devices?q=${part(query)}` : '/devices'),
  person: (id: string) => `/events?person=${part(id)}`,
  site: (name: string) => `/sites/${part(name)}`,
  alert: (id: string) => `/alerts/${part(id)}`,
  rollout: (name: string) => `/rollouts/${part(name)}`,
  configuration: (name: string) => `/configurations/${part(name)}`,
  resource: (kinds: string, name?: string) => `${kindPath(kinds)}${name === undefined ? '' : `/${part(name)}`}`,
};
