import type { Schemas } from '../src/lib/api';
import { nodeAt, read, startDev, waitUntil } from './dev.js';
import { expect, test } from './fixtures';

test('without quorum, no page shows an unknown number as zero', async ({ page }) => {
  const { cluster, stop } = await startDev(['--nodes', '3', '--devices', '3'], { UMBEL__CLUSTER__SHARDS: '2' });
  const first = nodeAt(cluster, 0);
  const others = cluster.nodes.slice(1);
  const open = (path: string) => page.goto(`http://localhost:${first.http.split(':')[1] ?? ''}${path}`);
  const main = page.getByRole('main');
  const unknownCells = (name: string) =>
    page.getByRole('region', { name }).getByRole('row', { name: 'Node 2' }).getByRole('cell', { name: 'unknown' });
  try {
    await waitUntil('every shard has three replicas', async () => {
      const whole = (await read(first, 'cluster')) as Schemas['Cluster'];
      return whole.nodes_up === 3 && whole.shards_ok === whole.shards;
    });
    for (const [path, body] of [
      ['sites/hq', { spec: {} }],
      ['devices/sim-0001', { site: 'hq' }],
    ] as const) {
      const request = { method: 'PUT', headers: { 'Content-Type': 'application/json' }, body: JSON.stringify(body) };
      await waitUntil(
        `${path} is stored`,
        async () => (await fetch(`http://${first.http}/api/v1/${path}`, request)).ok,
      );
    }
    for (const { pid } of others) process.kill(pid, 'SIGKILL');
    await waitUntil(
      'no shard responds',
      async () => ((await read(first, 'fleet')) as Schemas['FleetSummary']).missing_shards.length === 2,
    );

    await open('/sites');
    await expect(main).toContainText('Incomplete data');
    await expect(page.getByRole('row', { name: 'hq' })).toHaveText(/unknown\s*hq\s*unknown\s*unknown/);

    await open('/sites?by=region');
    await expect(main).toContainText('Regions are unavailable');

    await open('/devices');
    await expect(main.getByRole('status').first()).toHaveText('Count unknown');
    await expect(main).not.toContainText('No devices yet');

    await open('/groups/lamps');
    await expect(main).toContainText('The number of devices is unknown');
    await expect(main).not.toContainText('No devices in this group');
    await expect(main).not.toContainText('`');

    await open('/map');
    await expect(main).toContainText('Incomplete data');
    await expect(main).not.toContainText(/0 online|No devices in view/);

    await open('/broker');
    await expect(main).toContainText('nodes 2, 3 did not respond');
    await expect(main).toContainText(/Messages dropped\s*(unknown|≥)/);

    await open('/broker/clients');
    await expect(main).toContainText('Incomplete data');
    await expect(main).not.toContainText('No clients');

    await open('/cluster');
    await expect(unknownCells('Nodes')).toHaveCount(3);
    await expect(unknownCells('Resource usage')).toHaveCount(3);
    await expect(main).toContainText('Do not stop');
    await expect(main).toContainText('umbel cluster recover');
    await expect(main).not.toContainText('cluster repair');
    await expect(main).toContainText('To schedule backups');

    await open('/');
    await expect(unknownCells('Cluster')).toHaveCount(2);
    await expect(main).toContainText('2 of 2 shards are unavailable');
    await expect(main).toContainText('Start the nodes that are down');
    await expect(main).not.toContainText(/No devices yet|Nothing needs attention/);
  } finally {
    await page.goto('about:blank');
    await stop();
  }
});
