/** The operations that a device's page and a selection of devices have in common. */
import { api, ApiError, ok, optional, raw, type Schemas } from '../api';
import { catalog, isResourceName } from '../catalog';
import { session } from '../session.svelte';
import type { Permission } from './permissions';
import { patchDevice } from './registry';

export interface Operation {
  label: string;
  /** The words before the devices in the dialog's title. Default: the label. */
  title?: string;
  /** The label in the past tense. */
  done: string;
  permission: Permission;
  /** A condition in addition to the permission. */
  isAllowed?: () => boolean;
  effect: string;
  isIrreversible?: boolean;
  /** Whether the dialog asks for the name of a group. */
  needsGroup?: boolean;
  /** Resolves to a reason if the operation would fail for every device. */
  checkGroup?: (group: string, signal: AbortSignal) => Promise<string | undefined>;
  /** Checkboxes, each with its own permission. */
  options?: { name: string; label: string; permission: Permission; isAllowed?: () => boolean }[];
  /** Resolves to a reason if there was nothing to do. */
  run: (id: string, input: { options: string[]; patch?: object; group: string }) => Promise<string | undefined>;
}

const readDevice = (id: string) => ok(api.GET('/api/v1/devices/{id}', { params: { path: { id } } }));

async function revoke(id: string, body: Schemas['DeviceRevocation']): Promise<undefined> {
  const params = { path: { id } };
  const { remaining } = await ok(api.POST('/api/v1/devices/{id}/certificates/revoke', { params, body }));
  if (remaining.length > 0)
    throw new Error(
      'The certificates are revoked, but the device is still connected: its listener requires no certificate, or its node is not responding.',
    );
}

export const EDIT: Operation = {
  label: 'Edit',
  done: 'Updated',
  permission: ['devices', 'write'],
  effect: 'All other fields keep their values.',
  run: (id, { patch = {} }) => patchDevice(id, patch),
};

const ATTEMPTS_MAX = 3;

/** A patch replaces the whole list, so the write is conditional. Resolves to `false` if nothing had to change. */
async function changeGroups(id: string, change: (groups: string[]) => string[]): Promise<boolean> {
  for (let attempt = 1; ; attempt++) {
    const device = await readDevice(id);
    const groups = change(device.groups);
    if (groups.length === device.groups.length) return false;

    try {
      await patchDevice(id, { groups }, device.revision);
      return true;
    } catch (error) {
      if (attempt === ATTEMPTS_MAX || !(error instanceof ApiError) || error.status !== 412) throw error;
    }
  }
}

const JOIN_GROUP: Operation = {
  label: 'Add to group',
  title: 'Add to group:',
  done: 'Added',
  permission: ['devices', 'write'],
  effect: 'A new name creates a group. The devices get the policies of the group, and stay in their other groups.',
  needsGroup: true,
  async checkGroup(group, signal) {
    if (!isResourceName(group))
      return 'Use up to 128 ASCII letters, digits and `_.:@+=,-`. Start with a letter, a digit or `_`.';
    if (!session.may('groups')) return undefined;
    const definition = await optional(catalog.get<Schemas['GroupSpec']>('groups', group, signal));
    return definition?.spec.query
      ? 'This group is dynamic: its query selects its devices. Choose a static group.'
      : undefined;
  },
  async run(id, { group }) {
    const isChanged = await changeGroups(id, (groups) => [...new Set([...groups, group])]);
    return isChanged ? undefined : `The device is already in ${group}.`;
  },
};

export const LEAVE_GROUP: Operation = {
  label: 'Remove from group',
  title: 'Remove from group:',
  done: 'Removed',
  permission: ['devices', 'write'],
  effect: 'The devices lose the policies of the group, and stay in their other groups.',
  needsGroup: true,
  async run(id, { group }) {
    const isChanged = await changeGroups(id, (groups) =>
      // A group's page also lists the devices that spell its name in another case.
      groups.filter((name) => (groups.includes(group) ? name !== group : name.toLowerCase() !== group.toLowerCase())),
    );
    return isChanged ? undefined : `The device was not added to ${group}.`;
  },
};

export const DISCONNECT: Operation = {
  label: 'Disconnect',
  done: 'Disconnected',
  permission: ['clients', 'delete'],
  effect: 'Umbel closes the MQTT connection and publishes its will message. A device can reconnect immediately.',
  async run(id) {
    const { state, session } = await readDevice(id);
    if (!session || state === 'offline') return 'The device has no MQTT connection.';
    await ok(api.DELETE('/api/v1/clients/{id}', { params: { path: { id } } }));
    return undefined;
  },
};

export const REPLACE: Operation = {
  label: 'Replace hardware',
  title: 'Replace the hardware of',
  done: 'Allowed new hardware for',
  permission: ['devices', 'write'],
  effect:
    'The next device that enrolls with this ID becomes its holder, also during a block. ' +
    "Umbel then deactivates the old hardware's certificates and closes its connections.",
  async run(id) {
    await ok(api.POST('/api/v1/devices/{id}/binding/replace', { params: { path: { id } }, body: {} }));
    return undefined;
  },
};

export const KEEP_HARDWARE: Operation = {
  label: 'Keep hardware',
  title: 'Keep the hardware of',
  done: 'Kept the hardware of',
  permission: ['devices', 'write'],
  effect: 'Other hardware can no longer enroll with this ID.',
  run: (id) => patchDevice(id, { attributes: { enrolment: null } }),
};

export const BLOCK: Operation = {
  label: 'Block',
  done: 'Blocked',
  permission: ['certificates', 'write'],
  effect:
    'Umbel rejects every certificate that a device has now, closes the connections that use them, and refuses its enrollment. ' +
    'Recorded certificates are revoked permanently: to connect again, a device needs a new certificate.',
  isIrreversible: true,
  run: (id) => revoke(id, { block: true }),
};

export const UNBLOCK: Operation = {
  label: 'Unblock',
  done: 'Unblocked',
  permission: ['certificates', 'write'],
  effect:
    'Umbel accepts shared and unrecorded certificates again. ' +
    "Revoked certificates stay revoked: issue a new one on the device's page.",
  // Unconditional, because this node may not have seen a recent block yet.
  async run(id) {
    await ok(api.POST('/api/v1/devices/{id}/certificates/readmit', { params: { path: { id } }, body: {} }));
    return undefined;
  },
};

const mayErase = () => ['devices', 'shadows'].every((area) => session.scope(area, 'delete') === '*');

export const ERASE: Operation = {
  label: 'Erase history',
  title: 'Erase history of',
  done: 'Erased the history of',
  isAllowed: mayErase,
  permission: ['devices', 'delete'],
  effect:
    'Umbel erases the samples, the timeline, the latest values and the shadow history. This cannot be undone. ' +
    'The device and its shadows remain. Sinks and backups keep their copies. ' +
    'Linked sites erase their data at their next sync.',
  isIrreversible: true,
  async run(id) {
    await raw('DELETE', `/api/v1/devices/${encodeURIComponent(id)}/history`);
    return undefined;
  },
};

export const DELETE: Operation = {
  label: 'Delete',
  done: 'Deleted',
  permission: ['devices', 'delete'],
  effect:
    'Umbel deletes the record and the MQTT session. This cannot be undone. ' +
    'By default, a device with a valid certificate gets a new, empty record when it reconnects.',
  isIrreversible: true,
  options: [
    { name: 'revoke', label: 'Also revoke recorded certificates', permission: ['certificates', 'write'] },
    { name: 'shadows', label: 'Also delete shadows', permission: ['shadows', 'delete'] },
    { name: 'retained', label: 'Also delete retained messages', permission: ['clients', 'write'] },
    { name: 'history', label: 'Also erase history', permission: ['shadows', 'delete'], isAllowed: mayErase },
  ],
  async run(id, { options }) {
    // Revoking comes first, so that the device cannot reconnect in between. 404 means that it has no certificate.
    if (options.includes('revoke')) await optional(revoke(id, {}));
    const query = {
      shadows: options.includes('shadows'),
      retained: options.includes('retained'),
      // Nodes before release 0.4 reject this parameter.
      ...(options.includes('history') && { history: true }),
    };
    await ok(api.DELETE('/api/v1/devices/{id}', { params: { path: { id }, query } }));
    return undefined;
  },
};

export const OPERATIONS = [EDIT, JOIN_GROUP, LEAVE_GROUP, DISCONNECT, BLOCK, UNBLOCK, ERASE, DELETE];
