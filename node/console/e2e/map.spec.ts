import { expect, expectAccessible, tabTo, test } from './fixtures';

interface Device {
  since: string;
}

test('the map opens an offline site by keyboard, replays history, and turns a lasso into a query', async ({
  page,
  api,
}) => {
  await page.goto('/map');
  await page.getByRole('combobox', { name: 'Device query' }).fill('region:mea');
  await page.keyboard.press('Enter');
  const first = page.getByRole('region', { name: 'In view' }).getByRole('button').first();
  await expect(first).toHaveText(/cape-town-port\s*19 offline/, { timeout: 120_000 });
  await expectAccessible(page);

  const { since } = await api.get<Device>('devices/sim-0024');
  await page.goto(`${page.url()}&at=${new Date(Date.parse(since) - 1000).toISOString()}`);
  await expect(page.getByRole('button', { name: /cape-town-port/ })).toHaveText(/cape-town-port\s*19 online/);
  await page.getByRole('slider', { name: 'Time' }).press('Home');
  await expect(page.getByText('No devices in view')).toBeVisible();
  await page.keyboard.press('End');
  await expect(page).not.toHaveURL(/at=/);

  await tabTo(page, 'button', /^cape-town-port/);
  await page.keyboard.press('Enter');
  await expect(page.getByRole('button', { name: /^sim-\d+ offline/ }).first()).toBeVisible();
  const map = page.getByRole('application', { name: 'Map of devices' });
  await map.press('-');
  await map.press('-');

  // The selection includes devices without a position, which are shown at their site.
  await page.getByRole('button', { name: 'Lasso' }).click();
  const { x = 0, y = 0, width = 0, height = 0 } = (await map.boundingBox()) ?? {};
  const to = (right: number, down: number) => page.mouse.move(x + right * width, y + down * height, { steps: 4 });
  await to(0.2, 0.2);
  await page.mouse.down();
  await to(0.8, 0.2);
  await to(0.8, 0.8);
  await to(0.2, 0.8);
  await page.mouse.up();
  await page.getByRole('link', { name: 'Open 19 devices' }).click();
  await expect(page.getByRole('combobox', { name: 'Device query' })).toHaveValue(/^region:mea polygon:18\./);
  await expect(page.getByRole('row').nth(1)).toContainText('cape-town-port');
});

test('the map does not count an offline device in maintenance as offline', async ({ page, api }) => {
  await expect
    .poll(async () => (await api.get<{ state: string }>('devices/sim-0024')).state, { timeout: 120_000 })
    .toBe('offline');
  await api.patch('devices/sim-0024', { maintenance: true });
  try {
    await page.goto('/map?q=site:cape-town-port OR id:none');
    const inView = page.getByRole('region', { name: 'In view' });
    await expect(inView.getByRole('button', { name: /^sim-0024|in maintenance/ })).toContainText('in maintenance');
    await expect(page.getByRole('main')).toContainText(/18 offline\s*0 never seen\s*1 in maintenance/);
  } finally {
    await api.patch('devices/sim-0024', { maintenance: null });
  }

  await page.goto('/map?q=site:a OR stat:never');
  await expect(page.getByRole('alert')).toContainText('Column 11');
});
