import { expect, onTestFinished, test, vi } from 'vitest';
import { ApiError } from '../api/error';
import { Batch } from './batch.svelte';

test('a batch waits out the rate limit, and repeats no request with an unknown outcome', async () => {
  vi.useFakeTimers();
  onTestFinished(() => void vi.useRealTimers());
  const failures: Record<string, number[]> = { limited: [429, 429], lost: [0], starved: Array<number>(99).fill(429) };
  const batch = new Batch(Object.keys(failures));
  void batch.run((id) => {
    const status = failures[id]?.shift();
    return status === undefined ? Promise.resolve(undefined) : Promise.reject(new ApiError(status));
  });
  await vi.runAllTimersAsync();
  expect(batch.succeeded).toBe(1);
  expect(batch.exceptions.map(({ id }) => id)).toEqual(['lost', 'starved']);
});

test('a stopped batch finishes its running steps and lists the other devices', async () => {
  const batch = new Batch(['a', 'b', 'c', 'd', 'e']);
  const running = batch.run(() => Promise.resolve(undefined));
  batch.stop();
  await running;
  expect(batch.succeeded).toBe(4);
  expect(batch.exceptions).toMatchObject([{ id: 'e', result: 'not attempted' }]);
});
