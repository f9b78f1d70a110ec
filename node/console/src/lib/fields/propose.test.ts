import { expect, test } from 'vitest';
import { unstoredFields } from './propose';

test('a proposal leaves out timestamps and IDs', () => {
  const unique = ['ts', 'timestamp', 'sent_at', 'messageId', 'meta.uuid', 'startTime'];
  const texts = [...unique, 'mode', 'heat', 'grid', 'update'].map((name) => ({ name, kind: 'text' }));
  const { fields, omitted } = unstoredFields([...texts, { name: 'on_time', kind: 'boolean' }]);
  expect(omitted).toEqual(unique);
  expect(fields.map(({ name }) => name)).toEqual(['mode', 'heat', 'grid', 'update', 'on_time']);
});
