import { expect, expectAccessible, tabTo, test } from './fixtures';

const SHADOW = 'devices/sim-0016/shadows/$classic';

test('the device page shows the configuration, and a trace shows the delivery of a shadow edit and a command', async ({
  page,
  api,
}) => {
  await page.goto('/devices/sim-0016');
  await expect(page.getByRole('region', { name: 'State' })).toContainText('Online for');
  await expect(page.getByRole('region', { name: 'Configuration' })).toContainText(/Reported\s*v1\.\d\s*up to date/);
  await expect(page.getByRole('region', { name: 'Latest telemetry' })).toContainText('humidity');
  await expect(page.getByRole('region', { name: 'Timeline' })).toContainText('Online');
  await expectAccessible(page);

  await page.getByRole('link', { name: 'Trace', exact: true }).click();
  await page.getByLabel('Include payloads').check();
  await page.getByRole('button', { name: 'Trace for 5 minutes' }).click();
  await expect(page.getByText('recording for another')).toBeVisible();

  // Tests a concurrent write, and a number with more digits than a double can hold.
  await page.getByRole('link', { name: 'Shadows' }).click();
  await page.getByRole('button', { name: 'Show JSON' }).click();
  await expect(page.locator('.cm-content')).toBeVisible();
  await page.getByRole('textbox', { name: 'Desired' }).fill('{"counter": 9007199254740993, "label": "שער <b>"}');
  await api.patch(SHADOW, { desired: { interval: 7 } });
  await page.getByRole('button', { name: 'Save' }).click();
  await expect(page.getByRole('alert')).toContainText('another client changed the desired state');
  await expectAccessible(page);
  await page.getByRole('button', { name: 'Reapply my change' }).click();
  await page.getByRole('button', { name: 'Save' }).click();
  const reported = page.getByRole('region', { name: 'Reported' });
  await expect(reported).toContainText('in sync');
  for (const member of ['"counter": 9007199254740993', '"interval": 7', '"label": "שער <b>"'])
    await expect(reported).toContainText(member);

  await tabTo(page, 'link', 'Commands');
  await page.keyboard.press('Enter');
  await page.getByLabel('Name').fill('calibrate');
  await page.getByLabel('Payload').fill('{"fail": "the lid is open"}');
  await page.keyboard.press('Enter');
  await expect(page.getByRole('row', { name: /calibrate/ })).toContainText(/failed.*the lid is open/);
  await expectAccessible(page);

  await page.getByRole('link', { name: 'Trace', exact: true }).click();
  const entries = page.getByRole('region', { name: 'Trace' }).getByRole('listitem');
  await expect(entries.filter({ hasText: /deliver.*shadow\/update\/delta/s }).first()).toContainText(
    '9007199254740993',
  );
  await expect(entries.filter({ hasText: /publish.*response\/json/s })).toContainText('FAILED');
  await page.getByRole('button', { name: 'Stop' }).click();
  await expect(page.getByRole('button', { name: 'Trace for 5 minutes' })).toBeVisible();
  await page.setViewportSize({ width: 390, height: 800 });
  await expectAccessible(page);
  expect(await page.evaluate(() => document.documentElement.scrollWidth)).toBe(390);
});

test('a message published in the live tools appears there, in a chart and in the chart export', async ({
  page,
  api,
}) => {
  await api.put('devices/kiln', { type: 'oven' });
  await page.goto('/tools');
  await page.getByLabel('Topic filter').fill('umbel/devices/kiln/#');
  await page.keyboard.press('Enter');
  await expect(page.getByText('subscribed', { exact: true })).toBeVisible();
  await page.getByLabel('Topic', { exact: true }).fill('umbel/devices/kiln/telemetry');
  for (const heat of [900, 1100]) {
    await page.getByLabel('Payload').fill(JSON.stringify({ heat }));
    await page.getByRole('button', { name: 'Publish' }).click();
    await expect(page.getByRole('list', { name: 'Messages' })).toContainText(`{"heat":${heat}}`);
  }
  await expectAccessible(page);

  await expect
    .poll(async () => (await api.get<{ points: unknown[] }>('devices/kiln/history?metric=heat')).points)
    .toHaveLength(2);
  await page.goto('/telemetry?device=kiln');
  await page.getByLabel('Time range').selectOption('Last 15 minutes');
  await expect(page).toHaveURL(/from=-15m/);
  await expect(page.getByRole('region', { name: 'heat' })).toContainText(/2 values\s*min 900\s*avg 1,000\s*max 1,100/);
  await expect(page.getByRole('img', { name: 'Chart of heat' }).locator('canvas')).toBeVisible();
  await expectAccessible(page);
  const csv = await page.request.get((await page.getByRole('link', { name: 'CSV' }).getAttribute('href')) ?? '');
  expect(await csv.text()).toMatch(/kiln.*heat.*1100/);
  await api.delete('devices/kiln');
});
