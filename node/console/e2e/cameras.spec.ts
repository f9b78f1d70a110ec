import { spawn } from 'node:child_process';
import { join } from 'node:path';
import { fileURLToPath } from 'node:url';
import { nodeAt, startDev } from './dev.js';
import { expect, expectAccessible, test } from './fixtures';

const UMBEL = process.env.UMBEL ?? fileURLToPath(new URL('../../../target/debug/umbel', import.meta.url));

test('an encrypted recording plays from the wall, and the camera executes commands', async ({ page }) => {
  const { cluster, stop } = await startDev(['--profile', 'hive-cam'], { UMBEL__CLUSTER__SHARDS: '6' });
  const ports = join(cluster.data, '../ports.json');
  const cameras = spawn(`${UMBEL}-loadtest`, ['cameras', '--ports-file', ports, '--cameras', '2', '--every', '5s']);
  let told = '';
  cameras.stdout.on('data', (text) => (told += String(text)));
  try {
    await expect.poll(() => told).toContain('camera 1 uploaded');
    await page.goto(`http://localhost:${nodeAt(cluster, 0).http.split(':')[1] ?? ''}/cameras`);
    await page.getByLabel('Camera', { exact: true }).selectOption('Front door');
    await page.getByLabel('Type').selectOption('Person');
    const tile = page.getByRole('button', { name: /9s Front door Person/ }).last();
    await expect(tile.locator('img')).toHaveJSProperty('naturalWidth', 320);
    await expectAccessible(page);

    await tile.click();
    const video = page.getByLabel('Recording');
    await expect.poll(() => video.evaluate((video: HTMLVideoElement) => video.currentTime)).toBeGreaterThan(3.5);
    await expect(video).toHaveJSProperty('videoWidth', 320);
    await page.getByRole('button', { name: 'Close' }).click();

    await page.getByRole('navigation', { name: 'Sections' }).getByRole('link', { name: 'Cameras' }).click();
    const row = page.getByRole('row', { name: 'Garden' });
    await row.getByRole('button', { name: 'Privacy' }).click();
    await expect(row.getByRole('button', { name: 'Privacy' })).toHaveAttribute('aria-pressed', 'true');
    await row.getByRole('button', { name: 'Settings' }).click();
    await page.getByLabel('Night vision').selectOption('On');
    await expectAccessible(page);
    await page.getByRole('button', { name: 'Save' }).click();
    await row.getByRole('button', { name: 'Reboot' }).click();
    await page.getByRole('dialog').getByRole('button', { name: 'Reboot' }).click();
    await expect
      .poll(() => told)
      .toMatch(/2 obeys settings[^]*2 obeys system\/reboot[^]*2 obeys system\/setmode PRIVACY/);
    await expectAccessible(page);
  } finally {
    await page.goto('about:blank');
    cameras.kill();
    await stop();
  }
});
