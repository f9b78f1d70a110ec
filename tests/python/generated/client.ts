// Compiled, but not run, with types that openapi-typescript generates with its default settings.
import createClient from 'openapi-fetch';
import type { paths } from './schema';

const api = createClient<paths>();
const params = { path: { id: 'lamp', name: 'main' } };

await api.PATCH('/api/v1/devices/{id}/shadows/{name}', { params, body: { desired: { on: true, old: null } } });
await api.PATCH('/api/v1/devices/{id}', { params, body: { tags: { old: null }, location: { zone: null } } });
await api.PATCH('/api/v1/sinks/{name}', { params, body: { spec: { paused: true } } });
await api.PATCH('/api/v1/sinks/{name}', { params, body: { spec: { streams: null, spool: { size: null } } } });
await api.PATCH('/api/v1/profiles/{name}', { params, body: { spec: { commands: { toggle: null } } } });
await api.POST('/api/v1/devices/{id}/commands', { params, body: { name: 'reboot' } });

// @ts-expect-error A PUT requires `type`.
await api.PUT('/api/v1/sinks/{name}', { params, body: { spec: { paused: true } } });
// @ts-expect-error `devices` is a list.
await api.PATCH('/api/v1/rollouts/{name}', { params, body: { spec: { targets: { devices: 'lamp' } } } });
