import { expect, expectAccessible, test } from './fixtures';

/** One grey pixel. */
const PNG = 'iVBORw0KGgoAAAANSUhEUgAAAAEAAAABCAAAAAA6fptVAAAACklEQVR4nGNoAAAAggCBd81ytgAAAABJRU5ErkJggg==';

test('the events of a person are found with their pictures, and deleted', async ({ page, api }) => {
  await api.put('devices/gate-box', {});
  const attachments = [{ name: 'image', content_type: 'image/png', base64: PNG }];
  await api.post('devices/gate-box/events', {
    events: [
      { id: 'a/1', kind: 'facial_id', person: 'EMP-<b>1', attachments },
      { id: 'a/2', kind: 'liveness_fail', person: 'EMP-2', data: { gate: '<i>J2' } },
    ],
  });
  await page.goto('/events');
  await page.getByLabel('Person ID').fill('EMP-<b>1');
  await page.keyboard.press('Enter');
  const events = page.getByRole('listitem').filter({ hasText: 'EMP-' });
  await expect(events).toHaveCount(1);
  await expect(events.locator('img')).toHaveJSProperty('naturalWidth', 1);
  await expectAccessible(page);

  await page.getByRole('button', { name: 'Delete person…' }).click();
  const dialog = page.getByRole('dialog');
  await expect(dialog).toContainText('1 event, 1 file and 0 enrollments');
  await dialog.getByLabel('to confirm').fill('EMP-<b>1');
  await dialog.getByRole('button', { name: 'Delete' }).click();
  await expect(page.getByText('No matching events')).toBeVisible();
  await page.goto('/devices/gate-box?tab=events');
  await expect(events).toHaveText([/EMP-2/]);
  await expect(events).toContainText('gate: <i>J2');
  await expect(events).not.toContainText('no picture');
  await api.delete('devices/gate-box');
});
