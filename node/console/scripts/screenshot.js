// Takes the README's screenshot: the overview of `umbel dev --demo` with a site outage and a stopped rollout.
// Usage: `node scripts/screenshot.js [FILE]`. $UMBEL is the path of the binary.
import { chromium } from '@playwright/test';
import { BROWSER } from '../e2e/browser.js';
import { nodeAt, startDev, waitUntil } from '../e2e/dev.js';

const ROLLOUT = {
  targets: { query: 'type:thermostat state:online' },
  action: { configuration: { name: 'thermostats', version: 'v1.1' } },
  stages: [{ size: 5 }, { size: '50%' }, { size: '100%', gate: { approval: true } }],
};

const { cluster, stop } = await startDev(['--nodes', '3', '--demo'], { UMBEL__CLUSTER__SHARDS: '12' });
const browser = await chromium.launch(BROWSER);
try {
  const page = await browser.newPage({
    viewport: { width: 1280, height: 900 },
    deviceScaleFactor: 1.5,
    colorScheme: 'dark',
  });
  page.setDefaultTimeout(300_000);
  await page.goto(cluster.link);
  await page.getByText('Outage at site \u2068cape-town-port').waitFor();
  const url = `http://${nodeAt(cluster, 0).http}/api/v1/rollouts/thermostats-v1-1`;
  const put = {
    method: 'PUT',
    headers: { 'Content-Type': 'application/json' },
    body: JSON.stringify({ spec: ROLLOUT }),
  };
  await waitUntil('the rollout is made', async () => (await fetch(url, put)).ok);
  const alert = page.getByRole('link', { name: 'Open alert', exact: true }).first();
  await alert.waitFor();
  await page.reload();
  for (const shown of [alert, page.getByText('approv'), page.getByText('messages per second')]) await shown.waitFor();
  await page.getByText('Incomplete data').first().waitFor({ state: 'hidden' });
  await page.screenshot({ path: process.argv[2] ?? '../../docs/console.png' });
} finally {
  await browser.close();
  await stop();
}
