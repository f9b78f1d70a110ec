import { KINDS } from '../src/lib/kinds';
import { expect, expectAccessible, test } from './fixtures';

test('what the editor offers for a new resource is taken by the node', async ({ api }) => {
  // The example of an authority has no real certificate; users and tokens have forms.
  const kinds = Object.entries(KINDS).filter(([kinds]) => !['authorities', 'users', 'tokens'].includes(kinds));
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
  const editor = page.getByRole('textbox', { name: 'Spec' });
  await expectAccessible(page);

  await editor.fill('{"payload": {"badge": 18446744073709551615}, "colour": "red"}');
  await page.getByRole('button', { name: 'Review…' }).click();
  await expect(page.getByRole('alert')).toContainText('spec.colour');
  await editor.fill('{"payload": {"badge": 18446744073709551615}, "description": "opens the door"}');
  await page.getByRole('button', { name: 'Review…' }).click();
  await expect(page.getByRole('dialog')).toContainText('opens the door');
  await expect(page.getByRole('dialog')).not.toContainText('badge');
  await page.getByRole('button', { name: 'Save' }).click();
  await expect(page.getByRole('region', { name: 'Revisions' })).toContainText('opens the door');
  expect(await (await admin.request.get(path)).text()).toContain('18446744073709551615');
});

test('a token that is made here is shown once, and works', async ({ page, request }) => {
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
