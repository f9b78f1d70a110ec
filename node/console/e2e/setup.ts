/** Starts the cluster that all end-to-end tests share: three processes, with the fleet of `umbel dev --demo`. */
import type { Schemas } from '../src/lib/api';
import { nodeAt, read, startDev, waitUntil } from './dev.js';

export default async function setup(): Promise<() => Promise<void>> {
  const { cluster, stop } = await startDev(['--nodes', '3', '--demo'], { UMBEL__CLUSTER__SHARDS: '6' });
  try {
    await waitUntil('every shard has its copies, and devices are there', async () => {
      const whole = (await read(nodeAt(cluster, 0), 'cluster')) as Schemas['Cluster'];
      const fleet = (await read(nodeAt(cluster, 0), 'fleet')) as Schemas['FleetSummary'];
      return whole.nodes_up === 3 && whole.shards_ok === whole.shards && fleet.devices.online >= 200;
    });
    // Forms need this document, and a debug build is slow to generate it the first time.
    await waitUntil('the OpenAPI document is ready', () => read(nodeAt(cluster, 0), '../openapi.json'));
  } catch (error) {
    await stop();
    throw error;
  }
  process.env.UMBEL_CLUSTER = JSON.stringify(cluster);
  return stop;
}
