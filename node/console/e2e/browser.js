import { existsSync } from 'node:fs';
import { delimiter, join } from 'node:path';

const folders = (process.env.PATH ?? '').split(delimiter);
// The headless shell builds no browser window for each test, so it needs much less CPU time.
const installed = ['chromium-headless-shell', 'chromium'].flatMap((name) => folders.map((at) => join(at, name)));

/** The system's Chromium: Playwright downloads none. Tests run as root, where Chromium has no sandbox. */
export const BROWSER = {
  executablePath: process.env.CHROMIUM ?? installed.find((path) => existsSync(path)) ?? 'chromium',
  args: ['--no-sandbox', '--disable-quic'],
};
