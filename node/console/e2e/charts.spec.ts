import { expect, expectAccessible, test } from './fixtures';

test('a chart has the unit of its metric, and a line per device', async ({ page }) => {
  await page.goto('/telemetry?metric=voltage&q=type:meter+state:online');
  const chart = page.getByRole('region', { name: 'voltage' });
  await expect(chart).toContainText(/avg 2[\d.]+ V/);

  await page.getByLabel('Lines').selectOption('Line per device');
  const lines = chart.getByRole('listitem');
  await expect(lines).toHaveCount(10);
  await expect(chart).toContainText(/sim-\d+\s+2[\d.]+ V/);
  await expectAccessible(page);

  const first = await lines.first().getByRole('link').innerText();
  await page.getByRole('button', { name: 'Next page' }).click();
  await expect(lines.first()).not.toContainText(first);
});
