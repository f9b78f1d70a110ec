import { expect, test } from 'vitest';
import { canonicalPath } from './links';

test.each([
  ['/catalog/artifacts', '/firmware'],
  ['/catalog/groups/a%3Ab', '/groups/a%3Ab'],
  ['/catalog/alert-rules/sinks', '/catalog/alert-rules/sinks'],
  ['/catalog/constructor', '/catalog/constructor'],
])('%s opens %s', (old, current) => {
  expect(canonicalPath(old)).toBe(current);
});
