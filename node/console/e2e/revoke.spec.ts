import { spawn, spawnSync } from 'node:child_process';
import { join } from 'node:path';
import { nodeAt } from './dev.js';
import { cluster, expect, expectAccessible, test } from './fixtures';

test('a revoked device is disconnected and cannot reconnect, and the audit log names the user', async ({
  page,
  api,
}) => {
  // A real client with the certificate from `umbel dev`. It connects to a different node than the console.
  const file = (name: string) => join(cluster.data, name);
  const port = nodeAt(cluster, 1).mqtts.split(':').at(-1) ?? '';
  const client = ['-h', 'localhost', '-p', port, '-i', 'lamp', '-t', '$aws/things/lamp/shadow/get/accepted'];
  client.push('--cafile', file('ca/ca.pem'), '--cert', file('devices/lamp.pem'), '--key', file('devices/lamp.key'));
  const online = async () => (await api.get<{ count: number }>('devices/count?q=id:lamp state:online')).count;
  const lamp = spawn('mosquitto_sub', client, { stdio: 'ignore' });
  try {
    await expect.poll(online).toBe(1);
    await page.goto('/');
    await expect(page.getByRole('heading', { name: 'Overview' })).toBeVisible();
    await page.keyboard.type('/lamp\n');
    await page.getByRole('link', { name: 'Certificates' }).click();
    await page.getByRole('button', { name: 'Revoke…' }).first().click();
    const dialog = page.getByRole('dialog');
    await expect(dialog.getByRole('button', { name: 'Revoke' })).toBeDisabled();
    await dialog.getByLabel('Type lamp to confirm').fill('lamp');
    await dialog.getByRole('button', { name: 'Revoke' }).click();
    await expect(page.getByText('Revoked 1 certificate of lamp')).toBeVisible();
    await expect.poll(online).toBe(0);
  } finally {
    lamp.kill();
  }
  expect(spawnSync('mosquitto_sub', [...client, '-E'], { timeout: 30_000 }).status).toBeGreaterThan(0);

  await page.goto('/provisioning/certificates?device=lamp');
  await expect(page.getByRole('row', { name: 'lamp' })).toContainText('revoked');
  await expectAccessible(page);
  await page.goto('/admin/audit?device=lamp');
  await expect(page.getByRole('row', { name: 'revoke device lamp' })).toContainText('admin');
  await expectAccessible(page);
});

test('a certificate that has just expired counts as past', async ({ page }) => {
  const month = new Date().toISOString().slice(0, 7);
  await page.route(/certificates\/expiry/, (route) =>
    route.fulfill({ json: { months: { [month]: route.request().url().includes('ends_before') ? 1 : 5 } } }),
  );
  await page.goto('/provisioning/certificates');
  await expect(page.getByRole('link', { name: '1 Past' })).toBeVisible();
});
