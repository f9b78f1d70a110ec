import { expect, test } from 'vitest';
import type { DeviceFields } from '$lib/fields/labels';
import { describeEntry, type TimelinePage } from './timeline';

test('a change of a state has the label that the type declares', () => {
  const entry = { kind: 'event', summary: 'comp_on: true', details: { state: 'comp_on', value: true } };
  const change = entry as unknown as TimelinePage['items'][number];
  const fields = { items: [{ name: 'comp_on', source: 'telemetry', label: 'Compressor' }] } as DeviceFields;
  expect(describeEntry(change, fields).text).toBe('Compressor: true');
  expect(describeEntry(change).text).toBe('comp_on: true');
});
