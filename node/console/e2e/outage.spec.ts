import type { Schemas } from '../src/lib/api';
import { nodeAt } from './dev.js';
import { cluster, consoleUrl, expect, expectAccessible, waitForLoad, test } from './fixtures';

test('the overview leads to a site with an outage, and the site shows the cause', async ({ page }) => {
  await page.goto('/');
  const attention = page.getByRole('region', { name: 'Needs attention' });
  const issue = attention.getByRole('listitem').filter({ hasText: 'cape-town-port' }).first();
  await expect(issue).toContainText('Device or network', { timeout: 120_000 });
  await expect(issue).toContainText('started');
  await expectAccessible(page);

  const sites = page.getByRole('region', { name: 'Sites' });
  await expect(sites.getByRole('row').nth(1)).toContainText('cape-town-port');
  await sites.getByRole('link', { name: 'cape-town-port' }).click();
  await expect(page.getByText(/devices went down .*: (connection lost|keep-alive timeout)/)).toBeVisible();
  await expect(page.getByText('Check their power and network')).toBeVisible();
  await expectAccessible(page);

  await page.getByRole('region', { name: 'Reasons for down devices' }).getByRole('link').first().click();
  await expect(page.getByRole('combobox', { name: 'Device query' })).toHaveValue(/^site:cape-town-port .*reason:/);
  await expect(page.getByRole('row').nth(1)).toContainText(/offline|stale/);
});

test('other nodes report a hung node, and its own console warns of stale data', async ({ page, api }) => {
  const pid = nodeAt(cluster, 2).pid;
  const other = await page.context().newPage();
  await other.goto('/');
  await page.goto(`${consoleUrl(2)}/cluster`);
  await expect(page.getByRole('banner')).toContainText('Live');
  // Wait for the first response. Without it, the console has no data that could become stale.
  const ownRow = page.getByRole('region', { name: 'Nodes' }).getByRole('rowheader', { name: 'Node 3' });
  await expect(ownRow).toBeVisible();
  await waitForLoad(other);

  process.kill(pid, 'SIGSTOP');
  try {
    const issue = other
      .getByRole('listitem')
      .filter({ hasText: /node 3/i })
      .first();
    await expect(issue).toContainText('Platform');
    await expect(page.getByText('This data is out of date')).toBeVisible();
    await expect(ownRow).toBeVisible();
  } finally {
    process.kill(pid, 'SIGCONT');
  }

  await expect(page.getByText('This data is out of date')).toBeHidden();
  await expect(page.getByRole('banner')).toContainText('Live');
  await expect.poll(async () => (await api.get<Schemas['Cluster']>('cluster')).shards_ok).toBe(6);
  // Wait for recovery, because later tests share the cluster.
  await expect
    .poll(async () => (await api.get<{ count: number }>('devices/count?q=id:sim-00* state:online')).count)
    .toBeGreaterThan(80);
});
