import { defineConfig } from '@playwright/test';
import { BROWSER } from './e2e/browser.js';

export default defineConfig({
  testDir: 'e2e',
  globalSetup: './e2e/setup.ts',
  // The stories share one cluster, one after the other.
  workers: 1,
  retries: 0,
  forbidOnly: true,
  reporter: 'list',
  // Patience for a busy machine; nothing waits for a time.
  timeout: 180_000,
  expect: { timeout: 30_000 },
  use: {
    launchOptions: BROWSER,
    viewport: { width: 1280, height: 800 },
    actionTimeout: 30_000,
    // The cluster's authority was made a moment ago, and no browser knows it.
    ignoreHTTPSErrors: true,
    screenshot: 'only-on-failure',
  },
});
