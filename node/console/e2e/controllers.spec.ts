import { spawn, spawnSync } from 'node:child_process';
import { fileURLToPath } from 'node:url';
import { nodeAt } from './dev.js';
import { cluster, expect, expectAccessible, test } from './fixtures';

const UMBEL = process.env.UMBEL ?? fileURLToPath(new URL('../../../target/debug/umbel', import.meta.url));
const MAC = '02005e1000a1';
const csv = (name: string, text: string) => ({ name, mimeType: 'text/csv', buffer: Buffer.from(text) });

test('metadata is imported and edited, values show with units, and a strike is switched', async ({ page, api }) => {
  const node = nodeAt(cluster, 1);
  await page.goto('/account');
  await expect(page.getByText('Live', { exact: true })).toBeVisible();
  const applied = spawnSync(UMBEL, ['ctl', '--server', node.http, 'profile', 'apply', 'f2']);
  expect(applied.status, String(applied.stderr)).toBe(0);
  await expect(page.getByRole('link', { name: 'Controllers' })).toBeVisible();
  const broker = ['-h', '127.0.0.1', '-p', node.mqtt.split(':').at(-1) ?? '', '-q', '1'];
  const publish = (end: string, payload: object) =>
    spawnSync('mosquitto_pub', [...broker, '-t', `stat/f2-${MAC}/${end}`, '-m', JSON.stringify(payload)]);

  await page.goto('/controllers/import');
  const files = [
    csv('Device.csv', 'DeviceId;DeviceName;MacAddress\n1;<b>Hall</b>;02-00-5E-10-00-A1\n'),
    csv('sensors.csv', 'deviceid,devicename,devicetemplateid\n5,Climate,2\n'),
    csv('connectors.csv', 'connectorid,controllerid,connectornumber\n1,1,J1\n'),
    csv('datapoints.csv', 'datapointid,devicetemplateid,label,offset,length,decimals,append\n1,2,Heat,3,2,2, °C\n'),
  ];
  const pins = (sensor: number) => csv('pins.csv', `pinid,connectorid,position,deviceid\n1,1,1,${sensor}\n`);
  await page.getByLabel('Files').setInputFiles([...files, pins(9)]);
  await expect(page.getByRole('alert')).toContainText('table pins, row 2, column deviceid');
  await page.getByLabel('Files').setInputFiles([...files, pins(5)]);
  await page.getByRole('button', { name: 'Import' }).click();
  await expect(page.getByText('Imported.')).toBeVisible();
  await expectAccessible(page);

  await page.goto('/controllers/metadata?table=datapoints');
  await page.getByRole('button', { name: 'Edit row 1' }).click();
  await page.getByRole('dialog').getByLabel('label').fill('Temperature');
  const row = 'controller-metadata/datapoints/1';
  await api.put(row, { ...(await api.get<object>(row)), realtimechart: 'gauge' });
  await page.getByRole('button', { name: 'Save' }).click();
  await expect(page.getByRole('alert')).toContainText('another client changed realtimechart');
  await page.getByRole('button', { name: 'Save' }).click();
  await expect(page.getByRole('cell', { name: 'Temperature' })).toBeVisible();
  await expect(page.getByRole('cell', { name: 'gauge' })).toBeVisible();
  await expectAccessible(page);

  publish('sensor-mode/J1/sensor-1', { data: '01 03 06 09 92' });
  publish('access-control-mode/J2/strike-1', { status: false });
  await page.goto('/controllers');
  await page.getByRole('link', { name: '02:00:5e:10:00:a1' }).click();
  await expect(page.getByRole('heading', { name: '<b>Hall</b>' })).toBeVisible();
  await expect(page.getByRole('row', { name: 'Temperature' })).toContainText('24.50 °C');
  await expectAccessible(page);

  const controller = spawn('mosquitto_sub', [...broker, '-d', '-t', `cmnd/f2-${MAC}/+/+/+`]);
  let heard = '';
  controller.stdout.on('data', (text) => (heard += String(text)));
  try {
    // Retry, because there is no signal that the subscription is active.
    await expect(async () => {
      await page.getByRole('group', { name: 'Strike 1 of J2' }).getByRole('button', { name: 'On for 3 s' }).click();
      expect(heard).toContain('"power-flag":2');
    }).toPass();
  } finally {
    controller.kill();
  }
});
