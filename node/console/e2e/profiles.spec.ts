import { KINDS } from '../src/lib/kinds';
import { expect, expectAccessible, test } from './fixtures';

test('a profile is tested with a message, and its commands have a form', async ({ page, api }) => {
  await api.put('profiles/plug', { spec: KINDS.profiles?.example });
  await api.put('devices/plug-1', { type: 'plug' });

  await page.goto('/catalog/profiles/plug');
  const trial = page.getByRole('region', { name: 'Test' });
  await trial.getByLabel('Topic').fill('plugs/plug-1/state');
  await trial.getByLabel('Payload').fill('{"watts": 7.5, "on": true}');
  await trial.getByRole('button', { name: 'Run test' }).click();
  await expect(trial.getByRole('status')).toContainText('"watts": 7.5');
  await expectAccessible(page);

  await page.goto('/devices/plug-1?tab=commands');
  const form = page.getByRole('region', { name: 'Send a command' });
  await form.locator('select[required]').selectOption('switch');
  await form.getByLabel('on', { exact: true }).fill('perhaps');
  await form.getByRole('button', { name: 'Send' }).click();
  await expect(form.getByRole('alert')).toContainText('true or false');
  await form.getByLabel('on', { exact: true }).fill('true');
  await form.getByRole('button', { name: 'Send' }).click();
  await expect(page.getByRole('row', { name: 'switch' })).toContainText('the device was offline');
  await expectAccessible(page);

  await api.delete('devices/plug-1');
  await api.delete('profiles/plug');
});
