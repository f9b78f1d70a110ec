/** URLs of pages. */
const part = encodeURIComponent;

export const link = {
  device: (id: string) => `/devices/${part(id)}`,
  devices: (query = '') => (query ? `/devices?q=${part(query)}` : '/devices'),
  person: (id: string) => `/events?person=${part(id)}`,
  site: (name: string) => `/sites/${part(name)}`,
  alert: (id: string) => `/alerts/${part(id)}`,
  rollout: (name: string) => `/rollouts/${part(name)}`,
  configuration: (name: string) => `/configurations/${part(name)}`,
  resource: (kinds: string, name?: string) => `/catalog/${kinds}${name === undefined ? '' : `/${part(name)}`}`,
};
