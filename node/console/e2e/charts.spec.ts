import { expect, expectAccessible, test } from './fixtures';

test('a chart has the unit of its metric, and a line per device', async ({ page, api }) => {
  await expect.poll(async () => JSON.stringify(await api.get('history/metrics'))).toContain('voltage');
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

  const plot = chart.getByRole('img');
  await plot.dragTo(plot, { sourcePosition: { x: 200, y: 50 }, targetPosition: { x: 400, y: 50 } });
  await expect(page).toHaveURL(/from=.+&to=/);
});
