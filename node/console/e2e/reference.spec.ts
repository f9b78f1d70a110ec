import { expect, expectAccessible, test } from './fixtures';

test('the API reference lists every operation, and shows parameters and nested fields', async ({ page, api }) => {
  const { paths } = await api.get<{ paths: Record<string, object> }>('/api/openapi.json');
  await page.goto('/');
  await page.getByRole('link', { name: 'API reference' }).click();
  await expect(page.locator('main summary')).toHaveCount(Object.values(paths).flatMap(Object.keys).length);

  await page.getByLabel('Filter operations').fill('put v1/sites/{name}');
  await page.reload();
  const operation = page.getByRole('region', { name: 'Catalog' }).getByRole('group').first();
  await operation.getByText('PUT /api/v1/sites/{name}').click();
  await expect(operation).toContainText(/dry_run\s*boolean\s*query/);
  await operation.getByText('Fields of spec').first().click();
  await expect(operation).toContainText(/time_zone\s*string/);
  await expectAccessible(page);
  await page.setViewportSize({ width: 390, height: 800 });
  expect(await page.evaluate(() => document.documentElement.scrollWidth)).toBe(390);
});
