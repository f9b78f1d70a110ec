import { KINDS } from '../src/lib/kinds';
import { expect, expectAccessible, test } from './fixtures';

test('the node accepts the example of each kind', async ({ api }) => {
  // The CA example has no real certificate. Artifacts, users and tokens have their own forms.
  const kinds = Object.entries(KINDS).filter(
    ([kinds]) => !['authorities', 'artifacts', 'users', 'tokens'].includes(kinds),
  );
  for (const [name, { example }] of kinds) await api.post(`${name}?dry_run=true`, { name: 'events', spec: example });
  expect(kinds.length).toBeGreaterThan(10);
});

test('a resource is edited with a review, and its numbers keep their digits', async ({ page, admin }) => {
  const path = '/api/v1/commands/unlock';
  const headers = { 'X-CSRF-Token': admin.csrf, 'Content-Type': 'application/json' };
  await admin.request.put(path, {
    headers,
    data: Buffer.from('{"spec": {"payload": {"badge": 18446744073709551615}}}'),
  });
  await page.goto('/catalog/commands/unlock');
  await expect(page.getByRole('region', { name: 'Spec' })).toContainText('badge: 18446744073709551615');
  await expectAccessible(page);
  await page.getByRole('button', { name: 'Edit' }).click();
  await page.getByRole('tab', { name: 'YAML' }).click();
  const editor = page.locator('.cm-content');

  await editor.fill('payload: {firmware: 2.10}');
  await expect(page.getByRole('alert')).toContainText('Write "2.10" for text');
  await expect(page.getByRole('button', { name: 'Review…' })).toBeDisabled();
  await editor.fill('payload: {badge: 18446744073709551615}\ncolour: red');
  await expect(page.getByRole('alert')).toContainText('spec.colour');
  await expectAccessible(page);
  await page.getByRole('tab', { name: 'Form' }).click();
  await page.getByLabel('Description').fill('opens the door');
  await expect(page.getByRole('textbox', { name: 'Colour' })).toHaveValue('red');
  await page.getByRole('textbox', { name: 'Colour' }).clear();
  await page.getByRole('button', { name: 'Review…' }).press('Enter');
  const review = page.getByRole('dialog', { name: 'Change unlock' });
  await expect(review).toContainText('opens the door');
  await expect(review).not.toContainText('badge');
  await page.getByRole('button', { name: 'Save' }).click();
  await expect(page.getByRole('region', { name: 'Revisions' })).toContainText('opens the door');
  expect(await (await admin.request.get(path)).text()).toContain('18446744073709551615');
});

test('a new token is shown once and authenticates requests', async ({ page, request }) => {
  await page.goto('/admin/tokens');
  await page.getByRole('button', { name: 'New token' }).click();
  await page.getByLabel('Name').fill('dashboard');
  await expectAccessible(page);
  await page.getByRole('button', { name: 'Create' }).click();
  const token = await page.getByText(/^umbel_pat_/).innerText();
  const me = await request.get('/api/v1/me', { headers: { Authorization: `Bearer ${token}` } });
  expect(await me.json()).toMatchObject({ name: 'token:dashboard', rights: { devices: { read: '*' } } });
  await page.keyboard.press('Escape');
  await expect(page.getByText(token)).toHaveCount(0);
  await expect(page.getByRole('row', { name: 'dashboard' })).toContainText('viewer');
});
