import { execFile, spawn } from 'node:child_process';
import { createPrivateKey, X509Certificate } from 'node:crypto';
import { mkdtempSync, readFileSync, rmSync, statSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { delimiter, dirname, join, resolve } from 'node:path';
import { promisify } from 'node:util';
import type { Locator, Page } from '@playwright/test';
import type { Schemas } from '../src/lib/api';
import { expect, expectAccessible, test, type Api } from './fixtures';

const TARGET = resolve(import.meta.dirname, '../../../target');
/** Lets the downloaded scripts find `umbel-edge`, and a Python with Paho. */
const PATH = [
  dirname(process.env.UMBEL ?? join(TARGET, 'debug/umbel')),
  join(process.env.UMBEL_VENV ?? join(TARGET, 'venv'), 'bin'),
  process.env.PATH,
].join(delimiter);

const shell = (cwd: string, command: string) =>
  promisify(execFile)('sh', ['-c', command], { cwd, env: { PATH }, timeout: 60_000 });
const button = (within: Page | Locator, name: string) => within.getByRole('button', { name, exact: true });
const rows = (page: Page) => page.getByRole('table', { name: 'Devices' }).getByRole('rowheader');
const checkbox = (page: Page, id: string) => page.getByRole('checkbox', { name: `Select ${id}`, exact: true });

/** The IDs of all devices of these tests start with `gate`. */
async function gates(api: Api, query = ''): Promise<string[]> {
  return (await api.get<Schemas['Devices']>(`devices?q=id:gate* ${query}`)).items.map(({ id }) => id);
}

async function register(api: Api, sites: Record<string, string>): Promise<void> {
  for (const [id, site] of Object.entries(sites)) await api.put(`devices/${id}`, { site });
  await expect.poll(() => gates(api)).toHaveLength(Object.keys(sites).length);
}

async function confirm(page: Page, submit: string, text: string): Promise<void> {
  await expect(button(page, submit)).toBeDisabled();
  await page.getByLabel(`Type ${text} to confirm`).fill(text);
  await button(page, submit).click();
}

async function selectAction(page: Page, name: string): Promise<void> {
  await button(page, 'More').click();
  await button(page, name).click();
}

let scratch: string;

async function downloadFiles(page: Page): Promise<void> {
  const [file] = await Promise.all([page.waitForEvent('download'), button(page, 'Download files').click()]);
  await file.saveAs(join(scratch, file.suggestedFilename()));
}

test.beforeEach(() => {
  scratch = mkdtempSync(join(tmpdir(), 'umbel-device-'));
});

test.afterEach(async ({ api }) => {
  rmSync(scratch, { recursive: true, force: true, maxRetries: 5 });
  await expect(async () => {
    for (const id of await gates(api)) await api.delete(`devices/${id}`);
    expect(await gates(api)).toEqual([]);
  }).toPass();
});

test('an added device connects with its download, and is disconnected, blocked and deleted', async ({ page, api }) => {
  const dialog = page.getByRole('dialog');
  const folder = join(scratch, 'device-gate_7');
  const device = () => api.get<Schemas['Device']>('devices/gate:7');
  await register(api, { 'gate-old': 'quay' });
  await page.goto('/devices?search=gate');
  await button(page, 'Add device').click();
  await dialog.getByLabel('Name').fill('gate 7');
  await expect(dialog).toContainText('An ID has 1 to 128 characters');
  await dialog.getByLabel('Name').fill('gate-old');
  await dialog.getByLabel('Type').fill('barrier');
  await dialog.getByLabel('Site').fill('pier');
  await button(dialog, 'Add').click();
  await expect(dialog).toContainText('gate-old already exists');
  await expectAccessible(page);
  expect(await api.get('devices/gate-old')).toMatchObject({ site: 'quay', type: null });
  expect(await api.get('devices/gate-old/certificates')).toMatchObject({ items: [] });

  await dialog.getByLabel('Name').fill('gate:7');
  await button(dialog, 'Add').click();
  await expect(dialog).toContainText('Waiting for the first connection');
  await page.keyboard.press('Escape');
  await expect(dialog.getByRole('alert')).toContainText('not downloaded the private key');
  await dialog.getByRole('alert').getByRole('button').first().click();
  await downloadFiles(page);
  await shell(scratch, 'tar xf device-gate_7.tar');
  expect(statSync(join(folder, 'device.key')).mode & 0o777).toBe(0o600);

  const wrongId = readFileSync(join(folder, 'mosquitto.sh'), 'utf8').replace('-i gate:7', '-i typo');
  await expect(shell(folder, wrongId)).rejects.toThrow();
  await expect(dialog.getByRole('status')).toContainText(/Last error.*client ID/i);
  await expectAccessible(page);
  await shell(scratch, await dialog.getByText('tar xf').innerText());
  await expect(dialog).toContainText('gate:7 has connected');
  await expect.poll(device).toMatchObject({ type: 'barrier', site: 'pier', metrics: { temperature: { value: 21.5 } } });
  await button(dialog, 'Close').click();
  await expect(page.getByRole('heading', { level: 1 })).toHaveText('gate:7');
  expect(await page.content()).not.toContain('PRIVATE KEY');

  await expect.poll(device).toMatchObject({ state: 'offline' });
  const agent = spawn('sh', ['umbel-edge.sh'], { cwd: folder, env: { PATH }, stdio: 'ignore', detached: true });
  try {
    await expect.poll(device).toMatchObject({ state: 'online' });
    const { epoch } = await device();
    await selectAction(page, 'Disconnect…');
    await button(dialog, 'Disconnect').click();
    await expect.poll(async () => (await device()).epoch).toBeGreaterThan(epoch);
    await selectAction(page, 'Block…');
    await confirm(page, 'Block', 'gate:7');
    await expect(page.getByRole('region', { name: 'State' })).toContainText('Blocked.');
    await expect.poll(device).toMatchObject({ state: 'offline' });
  } finally {
    if (agent.pid && agent.exitCode === null) process.kill(-agent.pid, 'SIGKILL');
  }
  await expect(shell(folder, 'sh mosquitto.sh')).rejects.toThrow();

  await selectAction(page, 'Replace hardware…');
  await button(dialog, 'Replace hardware').click();
  await expect(page.getByRole('region', { name: 'State' })).toContainText('Waiting for new hardware.');
  await selectAction(page, 'Keep hardware…');
  await button(dialog, 'Keep hardware').click();
  await expect(page.getByRole('region', { name: 'State' })).not.toContainText('Waiting for new hardware.');

  await selectAction(page, 'Unblock…');
  await button(dialog, 'Unblock').click();
  await expect(page.getByRole('region', { name: 'State' })).not.toContainText('Blocked.');
  await selectAction(page, 'Issue certificate…');
  await button(dialog, 'Issue').click();
  await downloadFiles(page);
  await button(dialog, 'Python').click();
  await expect(dialog).toContainText('Waiting for the first connection');
  await shell(scratch, await dialog.getByText(/tar xf.*python3/).innerText());
  await expect(dialog).toContainText('gate:7 has connected');
  await button(dialog, 'Close').click();

  await selectAction(page, 'Delete…');
  await dialog.getByLabel('Also revoke').check();
  await dialog.getByLabel('Also delete shadows').check();
  await dialog.getByLabel('Also erase history').check();
  await confirm(page, 'Delete', 'gate:7');
  await expect(page).toHaveURL('/devices');
  await expect(shell(folder, 'sh mosquitto.sh')).rejects.toThrow();
  await expect.poll(() => gates(api)).toEqual(['gate-old']);

  await page.goto('/devices/gate:7');
  await expect(page.getByText(/history erased .*,\s+removal\s+from\s+disk\s+(pending|complete)/)).toBeVisible();
});

test('an edit keeps the other fields, and does not overwrite a concurrent change', async ({ page, api }) => {
  const location = { zone: 'north', gps: { lat: 1, lng: 2 } };
  await api.put('devices/gate-1', { site: 'quay', tags: { old: 'yes' }, attributes: { serial: '007' }, location });
  await page.goto('/devices/gate-1');
  await button(page, 'Edit…').click();
  await page.getByLabel('Groups').fill('mine');
  await api.patch('devices/gate-1', { groups: ['theirs'] });
  await button(page, 'Save').click();
  await expect(page.getByRole('dialog')).toContainText('has changed since you opened');
  await expectAccessible(page);
  await button(page, 'Cancel').click();
  await button(page, 'Discard').click();

  await expect(page.getByRole('link', { name: 'theirs' })).toBeVisible();
  await button(page, 'Edit…').click();
  await page.getByLabel('Site', { exact: true }).clear();
  await page.getByLabel('Latitude').fill('52,5');
  await button(page, 'Remove tag 1').click();
  await button(page, 'Add tag').click();
  await page.getByLabel('Name of tag 1').fill('owner');
  await page.getByLabel('Value of tag 1').fill('Anna');
  await button(page, 'Save').click();
  await expect(page.getByRole('region', { name: 'Details' })).toContainText('owner: Anna');
  const saved = await api.get<Schemas['Device']>('devices/gate-1');
  expect(saved).toMatchObject({ site: null, groups: ['theirs'], attributes: { serial: '007' } });
  expect([saved.tags, saved.location]).toEqual([{ owner: 'Anna' }, { zone: 'north', gps: { lat: 52.5, lng: 2 } }]);
});

test('a spreadsheet is previewed, and its keys are available after leaving the page', async ({ page, api }) => {
  await register(api, { 'gate-1': 'quay' });
  const lines = ['Gates;;', ';;', 'Device ID;Site;tags.owner', 'gate-1;pier;', 'gate-2;Köln;"Meier; Anna"'];
  lines.push('gate-3;pier;', 'gate 4;pier;', 'gate-2;pier;');
  await page.goto('/devices?search=gate-');
  await button(page, 'Import…').click();
  const buffer = Buffer.from(lines.join('\r\n'), 'latin1');
  await page.getByLabel('CSV file').setInputFiles({ name: 'gates.csv', mimeType: 'text/csv', buffer });
  const dialog = page.getByRole('dialog');
  await expect(dialog).toContainText('2 new, 1 to update, 0 unchanged, 2 invalid');
  await expect(dialog).toContainText('line 5 has the same ID');
  await expectAccessible(page);
  expect(await gates(api)).toEqual(['gate-1']);

  const preview = page.waitForResponse(/device-import-preview.*allow_site_moves=true/);
  await page.getByLabel('Allow moves out of edge sites').check();
  expect((await preview).status()).toBe(200);

  // Another user creates one of the devices after the preview.
  await api.put('devices/gate-3', { site: 'quay' });
  await page.getByLabel('Issue certificates').selectOption('all');
  await page.getByLabel('Valid for').selectOption('90d');
  await expect(dialog).toContainText('3 certificates to issue');
  await confirm(page, 'Import 3 devices', '3');
  await expect(dialog).toContainText('of 5 rows');

  await page.goto('/devices?search=gate-');
  await button(page, 'Import…').click();
  await button(dialog, 'Open').first().click();
  await expect(dialog).toContainText('1 created, 2 updated, 0 unchanged, 2 failed.');
  await expect(dialog).toContainText('line 5 has the same ID');
  await expectAccessible(page);
  const [archive] = await Promise.all([page.waitForEvent('download'), button(page, 'Download 3 certificates').click()]);
  await archive.saveAs(join(scratch, 'devices.tar'));
  await shell(scratch, 'tar xf devices.tar');
  const saved = (name: string) => readFileSync(join(scratch, 'devices/gate-3', name));
  const certificate = new X509Certificate(saved('device.pem'));
  expect(certificate.checkPrivateKey(createPrivateKey(saved('device.key')))).toBe(true);
  expect((Date.parse(certificate.validTo) - Date.now()) / 86_400_000).toBeCloseTo(90, 0);

  await button(dialog, 'Delete keys from the server…').click();
  await button(dialog, 'Delete keys').click();
  await expect(dialog).toBeHidden();
  await expect(rows(page)).toHaveText(['gate-1', 'gate-2', 'gate-3']);
  expect(await api.get('devices/gate-2')).toMatchObject({ site: 'Köln', tags: { owner: 'Meier; Anna' } });
  expect(await gates(api, 'site:pier')).toEqual(['gate-1', 'gate-3']);
});

test('devices are found by a substring, and sorted across pages', async ({ page, api }) => {
  await register(api, { 'gate-1': 'West (quay*)', 'gate-2': 'east (quay*)', 'gate-3': 'north (quayside)' });
  await page.goto('/devices?q=id:sim-*&sort=-id');
  await rows(page).first().hover();
  await expect(async () => {
    await page.mouse.wheel(0, 20_000);
    await expect(rows(page).last()).toHaveText('sim-0001', { timeout: 500 });
  }).toPass();

  await page.getByRole('link', { name: 'All', exact: true }).click();
  await page.getByLabel('Search text').fill('m-0021');
  await expect(rows(page)).toHaveText(['sim-0021']);
  await page.getByLabel('Search text').fill('UAY');
  await expect(rows(page)).toHaveText(['gate-1', 'gate-2', 'gate-3']);
  await button(page, 'Site').click();
  await expect(rows(page)).toHaveText(['gate-2', 'gate-3', 'gate-1']);
  await page.keyboard.press('Enter');
  await expect(rows(page)).toHaveText(['gate-1', 'gate-3', 'gate-2']);
  await expect(page.getByRole('columnheader', { name: 'Site' })).toHaveAttribute('aria-sort', 'descending');

  await page.getByLabel('Search text').fill('(quay*) te-');
  await expect(page.getByText('2 found')).toBeVisible();
  await expect(button(page, 'Change all…')).toBeDisabled();
});

test('selected devices are edited and deleted, and each failure is reported', async ({ page, api }) => {
  await register(api, { 'gate-A': 'quay', 'gate-a': 'quay', 'gate-b': 'quay', 'gate-c': 'quay' });
  const [dialog, selection] = [page.getByRole('dialog'), page.getByRole('region', { name: 'Selection' })];
  await page.goto('/devices?search=quay');
  await checkbox(page, 'all').check();
  await expect(selection).toContainText('4 selected');
  await expectAccessible(page);
  await button(selection, 'Edit…').click();
  await dialog.getByLabel('Action').selectOption('Start maintenance');
  await confirm(page, 'Apply', '4');
  await expect(dialog).toBeHidden();
  await expect.poll(() => gates(api, 'maintenance:true')).toHaveLength(4);

  await checkbox(page, 'gate-a').check();
  await checkbox(page, 'gate-c').click({ modifiers: ['Shift'] });
  await button(selection, 'Delete…').click();
  await expect(dialog).toContainText('This affects 3 devices');
  await api.delete('devices/gate-b');
  await confirm(page, 'Delete', '3');
  await expect(dialog).toContainText('Deleted 2 of 3 devices. 1 failed.');
  await expect(dialog.getByRole('row', { name: 'gate-b' })).toContainText('failed');
  await expectAccessible(page);
  await button(dialog, 'Close').click();
  await expect(rows(page)).toHaveText(['gate-A']);
  await expect(selection).toContainText('1 selected');
  await page.getByLabel('Search text').fill('pier');
  await expect(selection).toBeHidden();
});

test('a viewer and a scoped user see only the actions that they may use', async ({ page, api }) => {
  await register(api, { 'gate-own': 'quay', 'gate-other': 'pier' });
  const password = 'a long walk along the quay';
  await api.put('roles/quay', {
    spec: { devices: 'site:quay', rights: [{ kinds: ['devices'], verbs: ['read', 'write'] }] },
  });
  await api.put('users/quay', { spec: { roles: ['viewer'], password } });
  await page.context().clearCookies();
  await expect(await page.request.post('/api/v1/login', { data: { name: 'quay', password } })).toBeOK();
  const dialog = page.getByRole('dialog');
  const actions = page.getByRole('main').getByRole('button', { name: /…$|^More$|Add device/ });
  const open = async (id: string) => {
    await page.getByRole('link', { name: id }).click();
    await expect(page.getByRole('region', { name: 'Timeline' })).toContainText('Registered');
  };

  await page.goto('/devices?search=gate-&add=1');
  await expect(rows(page)).toHaveCount(2);
  await expect(actions.or(dialog).or(page.getByRole('checkbox'))).toHaveCount(0);
  await open('gate-own');
  await expect(actions).toHaveCount(0);

  await api.patch('users/quay', { spec: { roles: ['viewer', 'quay'] } });
  await button(page, 'More').click();
  await expect(actions).toHaveText(['Edit…', 'More', 'Issue certificate…', 'Replace hardware…']);
  await expectAccessible(page);
  await page.goto('/devices?search=gate-');
  await open('gate-other');
  await expect(actions).toHaveCount(0);
  await page.goBack();
  await checkbox(page, 'all').check();
  await expect(actions).toHaveText(['Import…', 'Add device', 'Edit…', 'Add to group…', 'Remove from group…']);
  await button(page, 'Edit…').click();
  await expect(dialog).toContainText(/Edit gate-own.*leaves out 1 selected device/s);
  await button(dialog, 'Cancel').click();

  await button(page, 'Add device').click();
  await dialog.getByLabel('Name').fill('gate-new');
  await dialog.getByLabel('Site').fill('pier');
  await button(dialog, 'Add').click();
  await expect(dialog.getByRole('alert')).toContainText('scope');
  await dialog.getByLabel('Site').fill('quay');
  await button(dialog, 'Add').click();
  await downloadFiles(page);
  await page.goto('about:blank');
  await api.delete('users/quay');
  await api.delete('roles/quay');
});
