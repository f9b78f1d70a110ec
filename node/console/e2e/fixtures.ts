/**
 * Fixtures for all end-to-end tests. `page` is logged in as `admin` over HTTPS. A test fails if the page throws,
 * violates its content security policy or contacts another host. `api` sets up and checks state without the page.
 */
import { test as base, expect, type APIRequestContext, type Locator, type Page } from '@playwright/test';
import axe from 'axe-core';
import { nodeAt, type Cluster } from './dev.js';

export { expect };

export const cluster = JSON.parse(process.env.UMBEL_CLUSTER ?? '{"nodes": []}') as Cluster;

/** Returns the console URL of a node, by zero-based index. */
export function consoleUrl(node: number): string {
  return `https://localhost:${nodeAt(cluster, node).api.split(':').at(-1) ?? ''}`;
}

/** Paths are relative to `/api/v1/`, and may include that prefix. An error response throws. */
export interface Api {
  get: <T = unknown>(path: string) => Promise<T>;
  put: <T = unknown>(path: string, body: object) => Promise<T>;
  post: <T = unknown>(path: string, body?: object) => Promise<T>;
  patch: <T = unknown>(path: string, body: object) => Promise<T>;
  delete: (path: string) => Promise<unknown>;
}

interface Admin {
  request: APIRequestContext;
  csrf: string;
}

export const test = base.extend<{ api: Api }, { admin: Admin }>({
  admin: [
    async ({ playwright }, use) => {
      const request = await playwright.request.newContext({ baseURL: consoleUrl(0), ignoreHTTPSErrors: true });
      const answer = await request.post('/api/v1/login', { data: { name: 'admin', password: cluster.password } });
      await expect(answer).toBeOK();
      await use({ request, csrf: ((await answer.json()) as { csrf: string }).csrf });
      await request.dispose();
    },
    { scope: 'worker' },
  ],
  // Listing the tests loads this file without a cluster.
  baseURL: cluster.nodes.length > 0 ? consoleUrl(0) : undefined,
  storageState: async ({ admin }, use) => use(await admin.request.storageState()),
  api: async ({ admin }, use) => {
    const send = async <T>(method: string, path: string, data?: object) => {
      const type = method === 'PATCH' ? 'application/merge-patch+json' : 'application/json';
      const headers = { 'X-CSRF-Token': admin.csrf, 'Content-Type': type };
      const url = path.startsWith('/') ? path : `/api/v1/${path}`;
      const answer = await admin.request.fetch(url, { method, headers, data: data && JSON.stringify(data) });
      await expect(answer).toBeOK();
      return (answer.status() === 204 ? undefined : await answer.json()) as T;
    };
    await use({
      get: (path) => send('GET', path),
      put: (path, body) => send('PUT', path, body),
      post: (path, body = {}) => send('POST', path, body),
      patch: (path, body) => send('PATCH', path, body),
      delete: (path) => send('DELETE', path),
    });
  },
  page: async ({ page }, use) => {
    const faults: string[] = [];
    page.on('pageerror', (error) => faults.push(error.stack ?? error.message));
    page.on('console', (message) => {
      // Chromium also logs each API error response. Pages expect and display those.
      const isFault = message.type() === 'error' && !message.text().startsWith('Failed to load resource');
      if (isFault) faults.push(message.text());
    });
    page.on('request', (request) => {
      const { protocol, hostname } = new URL(request.url());
      if (!['blob:', 'data:'].includes(protocol) && hostname !== 'localhost') faults.push(`asked ${request.url()}`);
    });
    await use(page);
    expect(faults).toEqual([]);
  },
});

/** Waits until the page has a heading and nothing on it is loading. */
export async function waitForLoad(page: Page): Promise<void> {
  await expect(page.locator('h1')).toBeVisible();
  await expect(page.locator('[aria-busy=true]')).toHaveCount(0);
}

/** Checks the page for WCAG 2.2 AA with axe: all rules in the light theme, and contrast in the dark theme. */
export async function expectAccessible(page: Page): Promise<void> {
  await waitForLoad(page);
  if (await page.evaluate(() => !('axe' in window))) await page.evaluate(axe.source);
  const all = { type: 'tag', values: ['wcag2a', 'wcag2aa', 'wcag21a', 'wcag21aa', 'wcag22aa', 'best-practice'] };
  const colours = { type: 'rule', values: ['color-contrast', 'link-in-text-block'] };
  for (const [colorScheme, runOnly] of [
    ['dark', colours],
    ['light', all],
  ] as const) {
    await page.emulateMedia({ colorScheme, reducedMotion: 'reduce' });
    await expect(page.locator('html')).toHaveAttribute('data-theme', colorScheme);
    const violations = await page.evaluate(async (runOnly) => {
      const options = { runOnly, resultTypes: ['violations'] } as axe.RunOptions;
      const found = await (window as unknown as { axe: typeof axe }).axe.run(options);
      return found.violations.map(
        ({ id, nodes }) => `${id}: ${nodes[0]?.html ?? ''} ${nodes[0]?.failureSummary ?? ''}`,
      );
    }, runOnly);
    expect.soft(violations, `${page.url()}, ${colorScheme}`).toEqual([]);
  }
}

/**
 * Waits until a control can take the focus. Unlike a click, a key press does not wait for a modal dialog in front of
 * the control to close.
 */
export async function waitForKeyboard(control: Locator): Promise<void> {
  const isBehindDialog = (element: Element) => document.querySelector(':modal') !== null && !element.closest(':modal');
  await expect.poll(() => control.evaluate(isBehindDialog), 'the control is behind a dialog').toBe(false);
  await expect(control).toBeEnabled();
}

/** Presses Tab until the element of this role and name has the focus. */
export async function tabTo(page: Page, role: Parameters<Page['getByRole']>[0], name: string | RegExp): Promise<void> {
  const wanted = page.getByRole(role, { name, exact: true }).last();
  await waitForKeyboard(wanted);
  for (let presses = 0; presses < 80; presses++) {
    if (await wanted.evaluate((element) => element === document.activeElement)) return;
    await page.keyboard.press('Tab');
  }
  throw new Error(`the keyboard does not reach the ${role} ${String(name)}`);
}
