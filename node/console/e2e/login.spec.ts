import { cluster, consoleUrl, expect, expectAccessible, test } from './fixtures';

test.use({ storageState: { cookies: [], origins: [] } });

test('the login link that umbel dev prints works only once', async ({ page }) => {
  await page.goto(cluster.link);
  await expect(page.getByRole('heading', { name: 'Overview' })).toBeVisible();
  await expect(page.getByRole('link', { name: 'Account of admin' })).toBeVisible();
  expect(page.url()).not.toContain('code');

  await page.context().clearCookies();
  await page.goto(cluster.link);
  await expect(page.getByRole('alert')).toContainText('used already');
});

test('the first login opens the requested page, and shows only permitted actions', async ({ page, api }) => {
  const password = 'a long walk through the park';
  await api.put('users/night-shift', { spec: { roles: ['viewer'], password } });
  const logIn = async (typed: string) => {
    await page.getByLabel('User name').fill('night-shift');
    await page.getByLabel('Password').fill(typed);
    await page.keyboard.press('Enter');
  };

  await page.goto(`${consoleUrl(1)}/devices?q=id:sim-000*`);
  await logIn('not the password');
  await expect(page.getByRole('alert')).toContainText('name or the password is wrong');
  await expectAccessible(page);
  await logIn(password);
  await expect(page.getByRole('link', { name: 'sim-0009' })).toBeVisible();
  await expect(page.getByText('9 found')).toBeVisible();
  await expect(page.getByRole('button', { name: 'Change all…' })).toHaveCount(0);

  await api.patch('users/night-shift', { spec: { roles: ['operator'] } });
  await expect(page.getByRole('button', { name: 'Change all…' })).toBeVisible();

  await api.delete('users/night-shift');
  await expect(page.getByText('Your session has ended')).toBeVisible();
});
