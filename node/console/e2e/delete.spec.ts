import { nodeAt } from './dev.js';
import { cluster, expect, expectAccessible, test } from './fixtures';

test('deleting a resource that is in use lists its dependents, and needs a second confirmation', async ({
  page,
  api,
  admin,
}) => {
  await api.put('groups/porters', { spec: { query: 'type:porter' } });
  await api.put('roles/porter', {
    spec: { devices: 'group:porters', rights: [{ kinds: ['devices'], verbs: ['read'] }] },
  });
  const status = async () => (await admin.request.get('/api/v1/groups/porters')).status();

  await page.goto('/catalog/groups/porters');
  await page.getByRole('button', { name: 'Delete…' }).click();
  const dialog = page.getByRole('dialog');
  await dialog.getByLabel('to confirm').fill('porters');
  await dialog.getByRole('button', { name: 'Delete' }).click();
  const dependents = dialog.getByRole('list', { name: 'Dependents' });
  await expect(dependents.getByRole('link', { name: 'porter' })).toHaveAttribute('href', '/catalog/roles/porter');
  await expect(dialog.getByRole('button', { name: 'Delete anyway' })).toBeDisabled();
  await expectAccessible(page);
  expect(await status()).toBe(200);

  await dialog.getByLabel('to confirm').fill('porters');
  await dialog.getByRole('button', { name: 'Delete anyway' }).click();
  await expect(page.getByText('Deleted group porters')).toBeVisible();
  expect(await status()).toBe(404);
  await api.delete('roles/porter');
});

test('a channel that failed no longer needs attention after it is deleted', async ({ page, api }) => {
  // The node's own API answers this webhook with an error.
  await api.put('channels/retired', { spec: { type: 'webhook', url: `http://${nodeAt(cluster, 0).http}/none` } });
  await api.post('channels/retired/test');
  await page.goto('/');
  const issue = page.getByText('Channel retired cannot deliver notifications');
  await expect(issue).toBeVisible();
  await api.delete('channels/retired');
  await expect(issue).toBeHidden();
});
