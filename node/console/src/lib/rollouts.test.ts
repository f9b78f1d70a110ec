import { expect, test } from 'vitest';
import { artifactTargets, barSegments, defaultTimeout, executionReason, firmwareAction, waitNotice } from './rollouts';

test('an artifact preselects only its device types', () => {
  expect(artifactTargets({ device_types: ['door', 'gate v2'] })).toBe('type:door OR type:"gate v2"');
  expect(artifactTargets({})).toBe('');
});

test('a device that is not released shows why its rollout waits', () => {
  const rollout = { state: 'running', waits_for: 'a new upload' };
  expect(executionReason({ status: 'waiting' }, rollout)).toBe('the rollout is waiting for a new upload');
  expect(executionReason({ status: 'waiting' }, { state: 'paused' })).toBe('the rollout is paused');
  expect(executionReason({ status: 'skipped', reason: 'wrong type' }, rollout)).toBe('wrong type');
});

test('a firmware rollout has only the chosen options, and no timeout', () => {
  const options = { origin: ' https://fleet ', component: '', trustsStatus: false, supersedes: true };
  expect(firmwareAction('a', options)).toEqual({ artifact: 'a', download_origin: 'https://fleet', supersede: true });
  expect(['firmware', 'job'].map(defaultTimeout)).toEqual(['', '10m']);
});

test('a running rollout warns of failures, and counts skips separately', () => {
  const counts = { failed: 43, timed_out: 1, skipped: 192 };
  expect(waitNotice('approval', counts)).toEqual({ tone: 'warn', text: '44 devices failed. Waiting for approval.' });
  expect(waitNotice('approval', { skipped: 1 }).tone).toBe('info');
  expect(barSegments(counts).at(-1)).toMatchObject({ label: 'skipped', value: 192 });
});
