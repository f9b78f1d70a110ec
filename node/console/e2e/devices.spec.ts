import { readFile } from 'node:fs/promises';
import { expect, expectAccessible, test } from './fixtures';

test('a query is autocompleted, corrected, saved, exported and used for a bulk change', async ({ page, api }) => {
  const site = '=מחסן "7" <b>';
  for (const id of ['zz-spare-1', 'zz-spare-2']) await api.put(`devices/${id}`, { site, type: 'spare' });
  await page.goto('/devices');
  const rows = page.getByRole('table', { name: 'Devices' }).getByRole('rowheader');
  await expect(rows.first()).toBeVisible();
  await expectAccessible(page);

  // Scrolling reaches the end of the virtualized list, while most rows stay out of the DOM.
  await rows.first().hover();
  await expect(async () => {
    await page.mouse.wheel(0, 20_000);
    await expect(rows.last()).toHaveText('zz-spare-2', { timeout: 500 });
  }).toPass();
  expect(await rows.count()).toBeLessThan(60);

  const query = page.getByRole('combobox', { name: 'Device query' });
  await query.fill('type:spare stat:never');
  await query.press('Enter');
  await expect(page.getByRole('alert')).toContainText('Column 12');
  await query.fill('ty');
  await page.getByRole('option', { name: /^type/ }).click();
  await query.pressSequentially('sp');
  await page.getByRole('option', { name: 'spare 2' }).click();
  await expect(rows).toHaveText(['zz-spare-1', 'zz-spare-2']);

  await page.getByRole('button', { name: 'Save view' }).click();
  await page.keyboard.type('Spares\n');
  await page.goto('/devices');
  await page.getByRole('link', { name: 'Spares' }).click();
  await expect(rows).toHaveCount(2);

  await page.getByRole('button', { name: 'Export' }).click();
  const [file] = await Promise.all([
    page.waitForEvent('download'),
    page.getByRole('button', { name: 'Download' }).click(),
  ]);
  const lines = (await readFile(await file.path(), 'utf8')).trimEnd().split('\r\n');
  expect(lines).toHaveLength(3);
  expect(lines[1]).toContain(`"'=מחסן ""7"" <b>"`);

  await page.getByRole('link', { name: site }).first().click();
  await expect(page.getByRole('heading', { level: 1 })).toHaveText(site);
  await expect(page.getByRole('link', { name: 'Never seen 2' })).toBeVisible();
  await page.goBack();

  await page.getByRole('button', { name: 'Change all…' }).click();
  await page.getByLabel('Tag', { exact: true }).fill('shelf');
  await page.getByLabel('Value').fill('top');
  await expect(page.getByText('This affects 2 devices')).toBeVisible();
  await page.getByLabel('Type 2 to confirm').fill('2');
  await page.getByRole('button', { name: 'Apply' }).click();
  await expect(page.getByRole('region', { name: 'History' })).toContainText('Done');
  expect(await api.get('devices/count?q=tags.shelf:top')).toEqual({ count: 2 });
});
