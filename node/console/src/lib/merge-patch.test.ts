import { expect, test } from 'vitest';
import { mergePatch, applyPatch } from './merge-patch';

test.each([
  ['{"a":1,"b":{"c":2,"d":3}}', '{"a":1,"b":{"c":4}}', '{"b":{"c":4,"d":null}}'],
  ['{"a":[1,2]}', '{"a":[1],"constructor":false}', '{"a":[1],"constructor":false}'],
  ['{"a":{"b":1}}', '{"a":0,"__proto__":{"b":1}}', '{"a":0,"__proto__":{"b":1}}'],
  ['{"a":{"b":1}}', '{"a":{"b":1}}', undefined],
])('the patch from %s to %s has only what changed, and leads there', (before, after, wanted) => {
  const patch = mergePatch(JSON.parse(before), JSON.parse(after));
  expect(JSON.stringify(patch)).toBe(wanted);
  expect(JSON.stringify(applyPatch(JSON.parse(before), patch))).toBe(after);
});
