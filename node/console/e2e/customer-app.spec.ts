/** The example app in `node/customer-app`, on its own origin. It has its own cluster, because a test kills a node. */
import { test as base, expect, type Page } from '@playwright/test';
import axe from 'axe-core';
import type { Schemas } from '../src/lib/api';
import { nodeAt, read, startDev, waitUntil, type Cluster } from './dev.js';

interface Customer {
  page: Page;
  /** The MQTT messages that the page has received. */
  messages: { url: string; temperature: number }[];
}

type History = { points: { at: string }[] };

let cluster: Cluster;
let stop: (() => Promise<void>) | undefined;

const test = base.extend<{ logIn: (name: string) => Promise<Customer> }>({
  logIn: async ({ context }, use) => {
    const faults: Error[] = [];
    // The app keeps its token in `sessionStorage`, so each tab can be another customer.
    await use(async (name) => {
      const page = await context.newPage();
      const messages: Customer['messages'] = [];
      page.on('pageerror', (error) => faults.push(error));
      page.on('dialog', (dialog) => void dialog.accept());
      page.on('websocket', (socket) =>
        socket.on('framereceived', ({ payload }) => {
          const temperature = /"temperature":(-?[\d.]+)/.exec(payload.toString())?.[1];
          if (temperature) messages.push({ url: socket.url(), temperature: Number(temperature) });
        }),
      );

      await page.goto(`http://localhost:${cluster.customerApp?.split(':').at(-1) ?? ''}`);
      await page.getByLabel('Name').fill(name);
      await press(page, 'Log in');
      await expect(page.getByRole('status')).toHaveText('Live');
      return { page, messages };
    });
    expect(faults).toEqual([]);
  },
});

test.beforeAll(async () => {
  ({ cluster, stop } = await startDev(['--nodes', '3', '--demo', '--devices', '10'], { UMBEL__CLUSTER__SHARDS: '6' }));
  await waitUntil('every shard has its replicas, and the thermostats are online', async () => {
    const status = (await read(nodeAt(cluster, 0), 'cluster')) as Schemas['Cluster'];
    const online = await read(nodeAt(cluster, 0), 'devices/count?q=id:thermostat-* state:online');
    return status.nodes_up === 3 && status.shards_ok === status.shards && (online as { count: number }).count === 5;
  });
});

test.afterAll(() => stop?.());

const press = (page: Page, name: string) => page.getByRole('button', { name, exact: true }).click();

/** Claims a demo thermostat with the code on its label. */
async function claim({ page }: Customer, device: string): Promise<void> {
  await press(page, device);
  await press(page, 'Add');
  await expect(page.getByRole('region', { name: device })).toContainText('Online');
}

async function share(owner: Customer, guest: Customer, device: string, access: string): Promise<void> {
  await owner.page.getByLabel('A guest can').selectOption(access);
  const before = await owner.page.locator('#invitation-code').textContent();
  await press(owner.page, 'Invite');
  await expect(owner.page.locator('#invitation-code')).not.toHaveText(before ?? '');

  await guest.page.getByLabel('Device ID').fill(device);
  await guest.page
    .getByLabel('Claim code or invitation')
    .fill(await owner.page.locator('#invitation-code').innerText());
  await press(guest.page, 'Add');
  await expect(guest.page.getByRole('region', { name: device })).toBeVisible();
}

async function setTo({ page }: Customer, setpoint: string): Promise<void> {
  await page.getByLabel('New setpoint').fill(setpoint);
  await press(page, 'Set');
  await expect(page.getByText(`Device reports ${setpoint} °C`)).toBeVisible({ timeout: 120_000 });
}

/** Waits until the page shows the value of a new MQTT message. */
async function expectLive({ page, messages }: Customer): Promise<void> {
  const before = messages.length;
  await waitUntil('the page shows a new message', async () => {
    const shown = await page.locator('#temperature').innerText();
    return messages.length > before && shown === `${messages.at(-1)?.temperature.toFixed(1) ?? ''} °C`;
  });
}

async function expectNoDevice({ page }: Customer): Promise<void> {
  await expect(page.getByRole('heading', { name: 'You have no thermostat' })).toBeVisible();
  await expect(page.locator('#device')).toBeHidden();
}

async function expectAccessible(page: Page): Promise<void> {
  await page.evaluate(axe.source);
  for (const colorScheme of ['dark', 'light'] as const) {
    await page.emulateMedia({ colorScheme });
    const { violations } = await page.evaluate(() => (window as unknown as { axe: typeof axe }).axe.run());
    expect.soft(violations.map(({ id, nodes }) => `${id}: ${nodes[0]?.html ?? ''}`)).toEqual([]);
  }
}

test('a customer claims a thermostat, sets it and shares it', async ({ logIn }) => {
  const owner = await logIn('olga');
  await expectNoDevice(owner);
  await owner.page.getByLabel('Device ID').fill('thermostat-2');
  await owner.page.getByLabel('Claim code or invitation').fill('WRONG-CODE-0000');
  await press(owner.page, 'Add');
  await expect(owner.page.getByRole('alert')).toContainText('The request failed');

  await claim(owner, 'thermostat-2');
  await expectLive(owner);
  await setTo(owner, '23.5');
  await expect(owner.page.getByRole('img', { name: 'Temperature history' })).toBeVisible();

  const guest = await logIn('<b>gus</b>');
  await share(owner, guest, 'thermostat-2', 'view');
  await expectLive(guest);
  await expect(guest.page.getByText('You can view this thermostat, but not change it')).toBeVisible();
  await expect(guest.page.getByRole('button', { name: /^(Set|Invite|Release.*|Remove)$/ })).toHaveCount(0);
  await expect(owner.page.getByRole('listitem')).toHaveText([/olga owner/, /<b>gus<\/b> can view/]);
  await expectAccessible(owner.page);
  await press(owner.page, 'Remove');
  await expectNoDevice(guest);

  await share(owner, guest, 'thermostat-2', 'control');
  await setTo(guest, '19.0');
  await expect(owner.page.getByText('Device reports 19.0 °C')).toBeVisible();
  await press(guest.page, 'Leave this thermostat');
  await expectNoDevice(guest);
  await expect(owner.page.getByRole('listitem')).toHaveCount(1);
});

test('after a sale, the seller loses the thermostat and the buyer sees no earlier history', async ({ logIn }) => {
  const seller = await logIn('sam');
  await claim(seller, 'thermostat-3');
  const openTab = await logIn('sam');
  await expectLive(openTab);
  await expect(openTab.page.getByRole('img', { name: 'Temperature history' })).toBeVisible();

  const soldAt = Date.now();
  await press(seller.page, 'Release this thermostat');
  await expectNoDevice(openTab);

  const buyer = await logIn('bea');
  await claim(buyer, 'thermostat-3');
  await expectLive(buyer);
  const received = openTab.messages.length;
  await expectLive(buyer);
  await expectLive(buyer);
  expect(openTab.messages).toHaveLength(received);

  // Repeat the app's request without its step, whose start would hide the exact times.
  const request = await buyer.page.waitForRequest(
    (sent) => sent.method() === 'GET' && sent.url().includes('/history?'),
  );
  const path = 'devices/thermostat-3/history?metric=temperature&from=-24h';
  const headers = { Authorization: request.headers().authorization ?? '' };
  const response = await buyer.page.request.get(`${new URL(request.url()).origin}/api/v1/${path}`, { headers });
  const start = ({ points }: History) => Date.parse(points[0]?.at ?? '');
  expect(start((await response.json()) as History)).toBeGreaterThanOrEqual(soldAt);
  expect(start((await read(nodeAt(cluster, 0), path)) as History)).toBeLessThan(soldAt);
});

test('live updates continue on another node when the first one fails', async ({ logIn }) => {
  const customer = await logIn('nina');
  const otherTab = await logIn('nina');
  await claim(customer, 'thermostat-4');
  await expectLive(customer);

  // The app starts with the first node of `config.json`.
  process.kill(nodeAt(cluster, 0).pid, 'SIGKILL');
  const failedUrl = customer.messages[0]?.url;
  await waitUntil('another node sends messages', () => customer.messages.at(-1)?.url !== failedUrl);
  await expectLive(customer);
  await waitUntil('every shard has a leader', async () => {
    const fleet = (await read(nodeAt(cluster, 1), 'fleet')) as Schemas['FleetSummary'];
    return fleet.missing_shards.length === 0;
  });

  await setTo(customer, '24.0');
  await expect(otherTab.page.getByText('Device reports 24.0 °C')).toBeVisible();
  await expect(customer.page.getByRole('status')).toHaveText('Live');
  await expect(customer.page.getByRole('alert')).toHaveText('');
});
