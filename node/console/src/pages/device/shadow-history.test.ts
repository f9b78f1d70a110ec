import { expect, test } from 'vitest';
import type { Schemas } from '$lib/api';
import { authorLink, dottedPath, removedFields, undoTarget } from './shadow-history';

const baseline: Schemas['ShadowVersion'] = { version: 3, desired: {}, deleted: false, changes: [], status: 'none' };
const change: Schemas['ShadowVersion'] = { ...baseline, version: 9, author: { kind: 'user', name: 'anna' } };

test('undo restores the previous entry, and the empty state only after the first change', () => {
  expect(undoTarget({ items: [change, baseline], dropped: 4 })?.version).toBe(3);
  expect(undoTarget({ items: [change], dropped: 0 })).toEqual({ version: 0, desired: {} });
  expect(undoTarget({ items: [change], dropped: 4 })).toBeUndefined();
  expect(undoTarget({ items: [baseline], dropped: 0 })).toBeUndefined();
});

test('undo does not resend a value that the device has cleared', () => {
  const cleared = { ...change, author: { kind: 'device', name: 'a' }, changes: [{ pointer: '/setpoint', before: 35 }] };
  expect(undoTarget({ items: [cleared, change], dropped: 0 })).toBeUndefined();
});

test('a restore names the fields that it removes', () => {
  const current = { mode: 'heat', fan: { on: true, speed: 2 }, hours: [1, 2] };
  expect(removedFields(current, { fan: { on: false }, hours: [1] })).toEqual(['mode', 'fan.speed']);
});

test('a pointer shows the original field names', () => {
  expect(dottedPath('/fan/on~1off/~01')).toBe('fan.on/off.~1');
});

test('only an author that has a page is a link', () => {
  expect(authorLink({ kind: 'rollout', name: 'winter' })).toBe('/rollouts/winter');
  expect(authorLink({ kind: 'site', name: '$cloud' })).toBeUndefined();
});
