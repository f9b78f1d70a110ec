import { expect, test } from 'vitest';
import { authorLink, authorText, dottedPath, removedFields } from './shadow-history';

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

test('an app is named with the identity that it authenticated as', () => {
  expect(authorText({ kind: 'app', name: 'phone-1', principal: 'anna' })).toBe('app phone-1, authenticated as anna');
  expect(authorText({ kind: 'customer', name: 'anna' })).toBe('customer anna');
});
