import { defineConfig } from '@playwright/test';
import { BROWSER } from './e2e/browser.js';

export default defineConfig({
  testDir: 'e2e',
  globalSetup: './e2e/setup.ts',
  // The tests share one cluster, so they run sequentially.
  workers: 1,
  retries: 0,
  forbidOnly: true,
  reporter: 'list',
  // A generous timeout for busy machines. Tests wait for conditions, not for fixed delays.
  timeout: 300_000,
  expect: { timeout: 30_000 },
  use: {
    launchOptions: BROWSER,
    viewport: { width: 1280, height: 800 },
    actionTimeout: 30_000,
    // The browser does not trust the cluster's newly created CA.
    ignoreHTTPSErrors: true,
    screenshot: 'only-on-failure',
  },
});
