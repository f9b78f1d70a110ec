import { expect, expectAccessible, test } from './fixtures';

/** The pages that no other test checks with axe, each with a heading that identifies it. */
const PAGES = {
  '/sites': 'Sites',
  '/groups': 'Groups',
  '/sinks': 'Sinks',
  '/configurations': 'Configurations',
  '/rollouts': 'Rollouts',
  '/provisioning/log': 'Provisioning requests',
  '/provisioning/waiting': 'Pending approval',
  '/provisioning/authorities': 'CAs',
  '/broker/slow': 'Broker',
  '/cluster': 'Nodes',
  '/catalog/streams': 'Streams',
  '/catalog/alert-rules': 'Alert rules',
  '/admin/users': 'Users',
  '/account': 'Sessions',
};

test('every other page loads, is accessible, and fits a phone', async ({ page }) => {
  await page.goto('/account');
  for (const [path, name] of Object.entries(PAGES)) {
    // Navigate like the Forward button, to avoid reloading the console and axe.
    await page.evaluate((path) => {
      history.pushState(null, '', path);
      dispatchEvent(new PopStateEvent('popstate'));
    }, path);
    await page.setViewportSize({ width: 1280, height: 800 });
    await expect(page.getByRole('heading', { name, exact: true })).toBeVisible();
    await expectAccessible(page);
    await expect(page.getByRole('alert')).toHaveCount(0);
    await page.setViewportSize({ width: 390, height: 800 });
    expect(await page.evaluate(() => document.documentElement.scrollWidth), path).toBe(390);
  }
});

test('the menu lists a device family only when it is used', async ({ page, api }) => {
  const entry = page.getByRole('navigation', { name: 'Main' }).getByRole('link', { name: 'Cameras' });
  // The console checks the controllers after the cameras.
  await Promise.all([page.waitForRequest('**/profiles/f2'), page.goto('/account')]);
  await expect(entry).toHaveCount(0);

  await api.put('devices/menu-camera', { type: 'hive-cam' });
  await expect.poll(() => api.get('devices/count?q=type:hive-cam')).toMatchObject({ count: 1 });
  await page.reload();
  await expect(entry).toBeVisible();
  await api.delete('devices/menu-camera');
});

test('an unknown path shows a page, whose search box finds part of an ID', async ({ page }) => {
  expect((await page.goto('/nowhere'))?.status()).toBe(404);
  await expect(page.getByText('This page does not exist')).toBeVisible();
  await page.getByLabel('Find a device').fill('0021');
  await page.keyboard.press('Enter');
  await expect(page.getByRole('link', { name: 'sim-0021' })).toBeVisible();
});

test('the banner gives the reason of a node that rejects the event stream', async ({ page }) => {
  const json = { detail: 'the cluster has no quorum', instance: '1' };
  await page.route('**/events/digest', (route) => route.fulfill({ status: 503, json }));
  await page.goto('/account');
  await expect(page.getByRole('main')).toContainText('The cluster has no quorum');
  await expect(page.getByRole('main')).not.toContainText('another node');
});
