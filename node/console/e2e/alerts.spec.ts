import type { Schemas } from '../src/lib/api';
import { expect, expectAccessible, tabTo, test } from './fixtures';

test('on a phone, an alert links to its devices and can be acknowledged and silenced by keyboard', async ({
  page,
  api,
}) => {
  await api.put('channels/pager', { spec: { type: 'mqtt', topic: 'pager', group_wait: '1s' } });
  await api.put('alert-rules/port-dark', {
    spec: {
      type: 'offline',
      by: 'site',
      devices: 'site:cape-town-port',
      above: '50%',
      min_devices: 5,
      for: '1s',
      channels: ['pager'],
    },
  });
  await page.setViewportSize({ width: 390, height: 800 });
  // The built-in rule `site-offline` has an alert about the same site.
  const own = async () =>
    (await api.get<{ items: Schemas['Alert'][] }>('alerts')).items.find((alert) => alert.rule === 'port-dark')?.id;
  await expect.poll(own, { timeout: 120_000 }).toBeDefined();
  const ownLink = page.locator(`a[href$="/alerts/${String(await own())}"]`);
  await page.goto('/alerts');
  const row = page.getByRole('listitem').filter({ has: ownLink });
  await expect(row).toContainText(/firing.*Device or network/s, { timeout: 120_000 });
  await expectAccessible(page);
  await row.getByRole('link').click();
  await expect(page.getByRole('region', { name: 'Delivery log' })).toContainText(/pager.*delivered/s);
  await expectAccessible(page);
  const id = page.url().split('/').at(-1) ?? '';
  const state = async () => (await api.get<Schemas['Alert']>(`alerts/${id}`)).state;

  await page.getByRole('region', { name: 'Devices' }).getByRole('link', { name: 'sim-0024' }).click();
  await expect(page.getByRole('region', { name: 'State' })).toContainText(
    /Offline for .*19 of 19 devices at cape-town-port are down/s,
  );
  expect(await page.evaluate(() => document.documentElement.scrollWidth)).toBe(390);

  // The link in a notification asks for confirmation.
  await page.goto(`/alerts/${id}?action=acknowledge`);
  await expect(page.getByRole('dialog')).toBeVisible();
  expect(await state()).toBe('firing');
  await page.keyboard.type('on my way');
  await page.keyboard.press('Enter');
  await expect(page.getByRole('region', { name: 'Timeline' })).toContainText(/acknowledged\s*by admin.*on my way/s);

  await tabTo(page, 'button', 'Silence');
  await page.keyboard.press('Enter');
  await expect(page.getByRole('dialog')).toBeVisible();
  await page.keyboard.type('8');
  await page.keyboard.press('Tab');
  await page.keyboard.press('Enter');
  await expect(page.getByText('Silenced until')).toBeVisible();
  expect(await state()).toBe('silenced');

  await page.goto('/alerts?tab=silences');
  await expect(page.getByRole('row', { name: /port-dark/ })).toContainText(/in [78] h/);
  await page.getByRole('button', { name: /^End now/ }).click();
  await page.getByRole('button', { name: 'End silence' }).click();
  await expect.poll(state).not.toBe('silenced');

  await page.getByRole('link', { name: 'Channels', exact: true }).click();
  await page.getByRole('button', { name: 'Test pager' }).click();
  await expect(page.getByRole('region', { name: 'Channels' })).toContainText('delivered');
  await expectAccessible(page);
  await api.delete('alert-rules/port-dark');
});
