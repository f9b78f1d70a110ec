import { existsSync } from 'node:fs';
import { delimiter, join } from 'node:path';

const installed = (process.env.PATH ?? '').split(delimiter).map((folder) => join(folder, 'chromium'));

/** The system's Chromium: Playwright downloads none. Tests run as root, where Chromium has no sandbox. */
export const BROWSER = {
  executablePath: process.env.CHROMIUM ?? installed.find((path) => existsSync(path)) ?? 'chromium',
  args: ['--no-sandbox', '--disable-quic'],
};
