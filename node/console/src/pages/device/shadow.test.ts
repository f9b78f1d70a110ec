import { afterEach, expect, test, vi } from 'vitest';
import { restoreDesired, writeDesired, type Shadow } from './shadow';

const base: Shadow = { version: 4, desired: { setpoint: 35, mode: 'heat' }, reported: {}, delta: {} };

/** Serves the `current` shadow, and collects the bodies of the writes that pass their precondition. */
function serve(current: Shadow, response = {}): unknown[] {
  const writes: unknown[] = [];
  vi.stubGlobal('location', { origin: 'http://localhost' });
  vi.stubGlobal('fetch', async (request: Request) => {
    if (request.method === 'GET') return Response.json(current);
    const expected = request.headers.get('If-Match');
    if (expected ? expected !== `"${current.version}"` : request.headers.has('If-None-Match'))
      return Response.json({}, { status: 412 });
    writes.push(await request.json());
    return Response.json(response);
  });
  return writes;
}

afterEach(() => {
  vi.unstubAllGlobals();
});

test('a report by the device does not prevent a restore', async () => {
  const writes = serve({ ...base, version: 5, reported: { setpoint: 35 } });
  expect(await restoreDesired('a', 'b', base, 2)).toEqual({});
  expect(writes).toEqual([{ version: 2 }]);
});

test.each([base, { ...base, version: 0, desired: {} }])(
  'a restore from version $version keeps a change that the user has not seen',
  async (seen) => {
    const current = { ...base, version: 5, desired: { setpoint: 18 } };
    const writes = serve(current);
    expect(await restoreDesired('a', 'b', seen, 2)).toEqual({ conflict: current });
    expect(writes).toEqual([]);
  },
);

test('a write sends only the changed field, and returns the warning', async () => {
  const warning = { pointer: '/setpoint', detail: 'must be at most 35' };
  const writes = serve(base, { warning });
  expect(await writeDesired('a', 'b', base, { setpoint: 40, mode: 'heat' })).toEqual({ warning });
  expect(writes).toEqual([{ desired: { setpoint: 40 } }]);
});
