import { expect, expectAccessible, test } from './fixtures';

/** The pages that no story holds against axe on its way, each with a heading of its own. */
const PAGES = {
  '/sites': 'Sites',
  '/configurations': 'Configurations',
  '/rollouts': 'Rollouts',
  '/provisioning/log': 'Provisioning requests',
  '/provisioning/waiting': 'Pending approval',
  '/provisioning/authorities': 'CAs',
  '/cluster': 'Nodes',
  '/catalog/streams': 'Streams',
  '/catalog/alert-rules': 'Alert rules',
  '/admin/users': 'Users',
  '/account': 'Sessions',
};

test('every other page loads, is accessible, and fits a phone', async ({ page }) => {
  await page.goto('/account');
  for (const [path, name] of Object.entries(PAGES)) {
    // As the Forward button does: without loading the console, and axe, again.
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
