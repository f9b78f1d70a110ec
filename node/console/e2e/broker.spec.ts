import { spawn, spawnSync } from 'node:child_process';
import { nodeAt } from './dev.js';
import { cluster, expect, expectAccessible, test } from './fixtures';

/** The options of a Mosquitto client. The console runs on node 0, so other nodes test the cluster-wide view. */
const broker = (node: number) => [
  '-h',
  '127.0.0.1',
  '-p',
  nodeAt(cluster, node).mqtt.split(':').at(-1) ?? '',
  '-q',
  '1',
];

test('a persistent session shows its subscriptions and its queue', async ({ page, api }) => {
  const subscribe = [...broker(1), '-i', 'queue-reader', '-t', 'orders/<b>/#', '-E'];
  expect(spawnSync('mosquitto_sub', [...subscribe, '-c']).status).toBe(0);
  try {
    await page.goto('/broker/clients');
    await page.getByLabel('Client ID prefix').fill('queue-r');
    await page.keyboard.press('Enter');
    await expect(page.getByRole('rowheader')).toHaveText([/disconnected\s*queue-reader/]);
    for (const order of [1, 2]) await api.post('messages', { topic: `orders/<b>/${order}`, qos: 1 });
    await expect(page.getByRole('row', { name: 'queue-reader' }).locator('.num')).toHaveText(['1', '2', '0']);
    await expectAccessible(page);

    await page.getByRole('link', { name: 'Slow consumers' }).click();
    await expect(page.getByRole('columnheader', { name: 'Node' })).toBeVisible();
    await page.getByRole('link', { name: 'queue-reader' }).click();
    await expect(page.getByRole('region', { name: 'Subscriptions' }).getByRole('cell')).toHaveText([
      'orders/<b>/#',
      '1',
    ]);
    await expect(page.getByRole('main')).toContainText(/Queued\s*2/);
    await expect(page.getByRole('region', { name: 'Connection' })).toContainText('persistent');
    await expectAccessible(page);
  } finally {
    // A clean connection deletes the session.
    spawnSync('mosquitto_sub', subscribe);
  }
});

test('a client is disconnected from its page', async ({ page }) => {
  const id = 'app/#1 &';
  const client = spawn('mosquitto_sub', [...broker(2), '-V', '5', '-i', id, '-t', 'news']);
  try {
    await page.goto('/broker/clients?prefix=app/');
    await page.getByRole('link', { name: id }).click();
    await expect(page.getByRole('cell', { name: 'news' })).toBeVisible();
    // A stopped client cannot reconnect.
    client.kill('SIGSTOP');
    await page.getByRole('button', { name: 'Disconnect…' }).click();
    await page.getByRole('dialog').getByRole('button', { name: 'Disconnect' }).click();
    await expect(page.getByText(/No node reports a session|Client not found/)).toBeVisible();
  } finally {
    client.kill('SIGKILL');
  }
});

test('a retained message is listed and deleted, also from the earlier URL', async ({ page }) => {
  expect(spawnSync('mosquitto_pub', [...broker(1), '-r', '-t', 'lobby/notice', '-m', 'closed']).status).toBe(0);
  await page.goto('/tools?tab=retained');
  await expect(page).toHaveURL('/broker/retained');
  const row = page.getByRole('row', { name: 'lobby/notice' });
  await expect(row).toContainText('closed');
  await expectAccessible(page);
  await row.getByRole('button', { name: 'Delete' }).click();
  await page.getByRole('dialog').getByRole('button', { name: 'Delete' }).click();
  await expect(row).toHaveCount(0);
});

test('each node has message rates, CPU, memory and disk', async ({ page }) => {
  await page.goto('/broker');
  const rates = page.getByRole('region', { name: 'Messages received' }).getByRole('listitem');
  await expect(rates).toHaveText([1, 2, 3].map((node) => new RegExp(`Node ${node}\\s*[\\d.,]+/s`)));
  await expect(page.getByRole('main')).toContainText(/Messages received\s*[1-9][\d.,]*\s*\/s/);
  await expectAccessible(page);

  await page.getByRole('main').getByRole('link', { name: 'Cluster' }).click();
  for (const node of [1, 2, 3]) {
    const row = page.getByRole('region', { name: 'Resource usage' }).getByRole('row', { name: `Node ${node}` });
    await expect(row.getByRole('cell')).toHaveText([/%\s+of [\d.]+ core/, /[MG]iB\s+of/, /iB\s+of/]);
  }
});

test('a scoped viewer sees only the clients in scope, and no actions', async ({ page, api }) => {
  const login = { name: 'broker-viewer', password: 'a long enough password' };
  await api.put('roles/broker-viewer', {
    spec: { devices: 'id:sim-0111', rights: [{ kinds: ['clients', 'cluster'], verbs: ['read'] }] },
  });
  await api.put('users/broker-viewer', { spec: { roles: ['broker-viewer'], password: login.password } });
  await page.context().clearCookies();
  await expect(await page.request.post('/api/v1/login', { data: login })).toBeOK();

  await page.goto('/broker');
  await expect(page.getByRole('navigation', { name: 'Sections' }).getByRole('link')).toHaveText([
    'Clients',
    'Slow consumers',
  ]);
  await expect(page.getByRole('rowheader')).toHaveText([/sim-0111/]);
  await page.getByRole('link', { name: 'sim-0111' }).click();
  await expect(page.getByRole('region', { name: 'Subscriptions' })).toContainText('sim-0111');
  await expect(page.getByRole('main').getByRole('button')).toHaveCount(0);
  await expect(page.getByRole('link', { name: /Trace|Live tools/ })).toHaveCount(0);

  await api.delete('users/broker-viewer');
  await api.delete('roles/broker-viewer');
});
