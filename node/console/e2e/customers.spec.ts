import type { PlaywrightWorkerArgs } from '@playwright/test';
import { consoleUrl, expect, expectAccessible, test, type Api } from './fixtures';

const PASSWORD = 'a long walk around the house';
const RIGHTS = [
  { kinds: ['devices'], verbs: ['read'] },
  { kinds: ['shadows'], verbs: ['read', 'write'] },
];

async function createCustomer(api: Api, name: string): Promise<void> {
  await api.put('roles/resident', { spec: { end_user: true, rights: RIGHTS } });
  await api.put(`users/${name}`, { spec: { roles: ['resident'], password: PASSWORD } });
}

/** Sends one request as a customer who is a user of the catalog. */
async function sendAs(
  playwright: PlaywrightWorkerArgs['playwright'],
  name: string,
  method: string,
  path: string,
  data: object,
) {
  const request = await playwright.request.newContext({ baseURL: consoleUrl(0), ignoreHTTPSErrors: true });
  const login = await request.post('/api/v1/login', { data: { name, password: PASSWORD } });
  const { csrf } = (await login.json()) as { csrf: string };
  await expect(await request.fetch(`/api/v1/${path}`, { method, data, headers: { 'X-CSRF-Token': csrf } })).toBeOK();
  await request.dispose();
}

test('support issues a claim code, removes a guest, transfers and releases a device', async ({
  page,
  api,
  playwright,
}) => {
  await api.put('devices/boiler', {});
  await createCustomer(api, 'olga');
  await createCustomer(api, 'gus');
  const dialog = page.getByRole('dialog');
  const customers = page.getByRole('region', { name: 'Customers' });
  const press = (name: string) => page.getByRole('button', { name, exact: true }).last().click();
  const choose = async (name: string) => {
    await press('More');
    await press(name);
  };

  await page.goto('/devices/boiler');
  await choose('Issue claim code…');
  await press('Issue');
  const code = await dialog.locator('pre').innerText();
  await expectAccessible(page);
  await press('Close');
  await choose('Issue claim code…');
  await expect(dialog).toContainText('already has a claim code');
  await expect(dialog).not.toContainText(code);
  await press('Cancel');

  await sendAs(playwright, 'olga', 'POST', 'devices/boiler/claim', { code });
  const invitation = await api.post<{ code: string }>('devices/boiler/invitations', { access: 'view' });
  await sendAs(playwright, 'gus', 'POST', 'devices/boiler/claim', { code: invitation.code });
  await expect(customers.getByRole('listitem')).toHaveText([/olga\s+owner/, /gus\s+guest, can view/]);
  await expectAccessible(page);
  await press('Remove guest gus');
  await press('Remove');
  await expect(customers.getByRole('listitem')).toHaveCount(1);

  await sendAs(playwright, 'olga', 'PATCH', 'devices/boiler/shadows/$classic', { desired: { setpoint: 50 } });
  await page.goto('/devices/boiler?tab=shadows');
  await expect(page.getByText('by customer olga')).toBeVisible();

  await page.getByLabel('Find a device').fill('olga');
  await page.keyboard.press('Enter');
  await expect(page).toHaveURL(/q=customer(:|%3A)olga/);
  await expect(page.getByRole('link', { name: 'boiler', exact: true })).toBeVisible();

  await page.goto('/devices?q=owner:olga&columns=state,owner');
  await expect(page.getByRole('row', { name: 'boiler' })).toContainText('olga');

  await page.getByRole('link', { name: 'boiler' }).click();
  await choose('Transfer to customer…');
  await dialog.getByLabel('Customer ID').fill('auth0|<b>42</b>');
  await expectAccessible(page);
  await press('Transfer');
  await expect(customers.getByRole('listitem')).toHaveText([/auth0\|<b>42<\/b>\s+owner/]);
  await choose('Release from owner…');
  await press('Release');
  await expect(customers).toBeHidden();
  await api.delete('devices/boiler');
});

test('the form of an end-user role warns of permissions that have no effect', async ({ page, api }) => {
  await api.put('roles/tenant', {
    spec: { end_user: true, rights: [...RIGHTS, { kinds: ['audit'], verbs: ['read'] }] },
  });
  await page.goto('/catalog/roles/tenant');
  await expect(page.getByRole('status', { name: 'Warnings' })).toContainText('audit');
  await page.getByRole('button', { name: 'Edit' }).click();
  const dialog = page.getByRole('dialog');
  await expect(dialog.getByLabel('End user')).toBeVisible();
  await expect(dialog.getByRole('status', { name: 'Warnings' })).toContainText('audit');
  await api.delete('roles/tenant');
});

test('an end user who logs in to the console is sent to their app', async ({ page, api }) => {
  await createCustomer(api, 'enno');
  await page.context().clearCookies();
  await page.goto('/devices');
  await page.getByLabel('User name').fill('enno');
  await page.getByLabel('Password').fill(PASSWORD);
  await page.keyboard.press('Enter');
  await expect(page.getByRole('heading', { name: 'This console is for staff' })).toBeVisible();
  await expectAccessible(page);
  await page.getByRole('button', { name: 'Log out' }).click();
  await expect(page.getByLabel('User name')).toBeVisible();
});

test('a new user with an end-user role does not keep the preselected staff role', async ({ page, api }) => {
  await createCustomer(api, 'olga');
  await page.goto('/admin/users');
  await page.getByRole('button', { name: 'New user' }).click();
  const viewer = page.getByRole('checkbox', { name: 'viewer', exact: true });
  await expect(viewer).toBeChecked();

  await page.getByRole('checkbox', { name: 'resident' }).check();
  await expect(viewer).not.toBeChecked();
});
