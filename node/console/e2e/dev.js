// Runs `umbel dev` in a temporary folder, for the end-to-end tests and for scripts.
import { spawn } from 'node:child_process';
import { once } from 'node:events';
import { mkdtempSync, readFileSync, rmSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { setTimeout as pause } from 'node:timers/promises';
import { fileURLToPath } from 'node:url';

/**
 * @typedef {{ http: string, api: string, mqtt: string, mqtts: string, pid: number }} Ports
 * @typedef {object} Cluster
 * @property {Ports[]} nodes
 * @property {string} data The data folder.
 * @property {string} link The login link that was printed.
 * @property {string} [customerApp] The address of the example app, with `--demo`.
 * @property {string} password The password of `admin`.
 */

const UMBEL = process.env.UMBEL ?? fileURLToPath(new URL('../../../target/debug/umbel', import.meta.url));
const TIMEOUT_MS = 180_000;

/**
 * Polls `probe` until it returns a value. An exception causes a retry.
 * @template T
 * @param {string} what
 * @param {() => T | Promise<T>} probe
 * @returns {Promise<NonNullable<T>>}
 */
export async function waitUntil(what, probe, timeoutMs = TIMEOUT_MS) {
  const end = Date.now() + timeoutMs;
  for (;;) {
    /** @type {unknown} */
    let cause;
    try {
      const found = await probe();
      if (found) return found;
    } catch (error) {
      cause = error;
    }
    if (Date.now() > end) throw new Error(`waited in vain until ${what}`, { cause });
    await pause(200);
  }
}

/**
 * @param {string[]} options Arguments for `umbel dev`.
 * @param {Record<string, string>} settings Environment variables.
 * @returns {Promise<{ cluster: Cluster, stop: () => Promise<void> }>}
 */
export async function startDev(options, settings = {}) {
  const folder = mkdtempSync(join(tmpdir(), 'umbel-console-'));
  const [data, portsFile] = [join(folder, 'data'), join(folder, 'ports.json')];
  const child = spawn(UMBEL, ['dev', '--any-port', '--data', data, '--ports-file', portsFile, ...options], {
    env: { ...process.env, ...settings },
    stdio: ['ignore', 'pipe', 'pipe'],
  });
  await once(child, 'spawn');
  const ended = once(child, 'exit');
  process.once('exit', () => child.kill());
  let told = '';
  for (const output of [child.stdout, child.stderr])
    output.on('data', (text) => (told = (told + String(text)).slice(-50_000)));
  const stop = async () => {
    child.kill();
    await ended;
    rmSync(folder, { recursive: true, force: true });
  };
  try {
    const link = await waitUntil(
      'it prints its link',
      () => child.exitCode !== null || /http:\S+#code=\S+/.exec(told)?.[0],
    );
    if (link === true) throw new Error('it ended');
    const password = await waitUntil('there is a first user', () =>
      readFileSync(join(data, 'admin-password'), 'utf8').trim(),
    );
    /** @type {unknown} */
    const written = JSON.parse(readFileSync(portsFile, 'utf8'));
    const ports = /** @type {Ports & { nodes?: Ports[], customer_app?: string }} */ (written);
    const nodes = ports.nodes ?? [{ ...ports, pid: child.pid ?? 0 }];
    return { cluster: { nodes, data, link, password, customerApp: ports.customer_app }, stop };
  } catch (cause) {
    await stop();
    throw new Error(`umbel dev did not start:\n${told}`, { cause });
  }
}

/**
 * Returns a node by zero-based index. Throws if it is missing, because an empty address would reach another server.
 * @param {Cluster} cluster
 * @param {number} index
 * @returns {Ports}
 */
export function nodeAt({ nodes }, index) {
  const node = nodes[index];
  if (!node) throw new Error(`this test needs node ${index + 1}, but the cluster has ${nodes.length}`);
  return node;
}

/**
 * Sends a GET request to a node's loopback port.
 * @param {Ports} node
 * @param {string} path Relative to `/api/v1/`.
 * @returns {Promise<unknown>}
 */
export async function read(node, path) {
  const answer = await fetch(`http://${node.http}/api/v1/${path}`);
  if (!answer.ok) throw new Error(`${path}: ${await answer.text()}`);
  return answer.json();
}
