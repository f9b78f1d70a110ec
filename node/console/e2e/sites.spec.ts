import { readFile } from 'node:fs/promises';
import { join } from 'node:path';
import { nodeAt, startDev } from './dev.js';
import { consoleUrl, expect, expectAccessible, test } from './fixtures';

test('a linked site shows its pending changes and the values lost in merge conflicts', async ({ page, api }) => {
  const { cluster: site, stop } = await startDev([], { UMBEL__CLUSTER__SHARDS: '2' });
  const atSite = async (method: string, path: string, body?: object) => {
    const token = (await readFile(join(site.data, 'state/local-admin-token'), 'utf8')).trim();
    const options = {
      method,
      headers: { 'Content-Type': 'application/json', Authorization: `Bearer ${token}` },
      body: body && JSON.stringify(body),
    };
    const answer = await fetch(`http://${nodeAt(site, 0).http}/api/v1/${path}`, options);
    expect(answer.ok, await answer.text()).toBe(true);
  };
  const shadow = 'devices/depot-gate/shadows/$classic';
  try {
    await api.put('devices/depot-gate', { site: 'depot' });
    await atSite('PUT', 'devices/depot-gate', {});
    await atSite('PATCH', shadow, { desired: { mode: '<b>night</b>' } });
    await api.patch(shadow, { desired: { mode: 'away' } });
    const { token } = await api.post<{ token: string }>('sites/depot/link/token', { urls: [consoleUrl(0)] });
    await atSite('POST', 'site-links', { token });
    await expect.poll(async () => (await api.get<{ items: [] }>('sites/depot/conflicts')).items.length).toBe(1);
    await stop();
    await api.patch(shadow, { desired: { volume: 3 } });

    await page.goto('/sites');
    const row = page.getByRole('row', { name: /^depot connected/ });
    await expect(row).toBeVisible();
    await expectAccessible(page);
    await row.getByRole('link', { name: 'depot' }).click();
    await expect(page.getByText('oldest change')).toBeVisible();
    await expect(page.getByText('"<b>night</b>"')).toBeVisible();
    await expectAccessible(page);
  } finally {
    await stop();
    await api.delete('sites/depot/link');
    await api.delete('devices/depot-gate');
  }
});
