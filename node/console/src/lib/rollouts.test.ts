import { expect, test } from 'vitest';
import { artifactTargets, executionReason } from './rollouts';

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
