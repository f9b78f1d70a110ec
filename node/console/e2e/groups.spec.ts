import { expect, expectAccessible, test } from './fixtures';

test('selected devices join a group, whose page shows them with charts', async ({ page, api }) => {
  const dialog = page.getByRole('dialog');
  await api.patch('devices/sim-0031', { groups: ['night-shift'] });
  await page.goto('/devices?q=id:sim-003*');
  await page.getByLabel('Select all').check();
  await page.getByRole('button', { name: 'Add to group…' }).click();
  await dialog.getByLabel('Group').fill('two words');
  await expect(dialog).toContainText('Start with a letter');
  await dialog.getByLabel('Group').fill('early-adopters');
  await expect(dialog).toContainText('This group is dynamic');
  await dialog.getByLabel('Group').fill('trial');
  await dialog.getByLabel('Type 10 to confirm').fill('10');
  await dialog.getByRole('button', { name: 'Add to group' }).click();
  await expect(page.getByText('Added 10 devices')).toBeVisible();

  await page.getByRole('link', { name: 'Groups' }).click();
  await page
    .getByRole('row', { name: /^trial .* 10$/ })
    .getByRole('link')
    .click();
  await expect(page.getByRole('main')).toContainText(/Devices\s*10/);
  await expect(page.getByRole('figure').first()).toBeVisible();
  await expectAccessible(page);

  await page.getByLabel('Select sim-0031').check();
  await page.getByRole('button', { name: 'Remove from group…' }).click();
  await dialog.getByRole('button', { name: 'Remove from group' }).click();
  await expect(page.getByRole('main')).toContainText(/Devices\s*9/);
  expect(await api.get('devices/sim-0031')).toMatchObject({ groups: ['night-shift'] });
});
