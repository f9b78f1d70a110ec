// Measures how soon the console is usable with a large fleet, and what ten viewers cost the node that serves them.
// `UMBEL=../../target/release/umbel node scripts/measure.js [--devices 100000] [--nodes 1] [--rounds 5] [--seconds 20]`
// `--seconds 0` measures only the page loads.
import { readFileSync } from 'node:fs';
import { connect } from 'node:net';
import { setTimeout as pause } from 'node:timers/promises';
import { parseArgs } from 'node:util';
import { chromium } from '@playwright/test';
import { BROWSER } from '../e2e/browser.js';
import { startDev, waitUntil } from '../e2e/dev.js';

const { values } = parseArgs({
  options: {
    devices: { type: 'string', default: '100000' },
    nodes: { type: 'string', default: '1' },
    rounds: { type: 'string', default: '5' },
    seconds: { type: 'string', default: '20' },
    events: { type: 'string', default: '1000' },
  },
});
const [DEVICES, SECONDS, EVENTS] = [Number(values.devices), Number(values.seconds), Number(values.events)];
/** Devices that keep a connection and update their shadows. */
const ACTIVE_DEVICES = 200;
/** On each tick one device connects and one disconnects, so that counts keep changing and pages keep reloading. */
const TICK_MS = 100;
const VIEWERS = [
  '/',
  '/',
  '/',
  '/',
  '/devices',
  '/devices',
  '/sites/site-1',
  '/cluster',
  '/devices/d-0',
  '/devices/d-1',
];

const { cluster, stop } = await startDev(values.nodes === '1' ? [] : ['--nodes', values.nodes]);
const [node] = cluster.nodes;
if (!node) throw new Error('there is no node');
const origin = `http://${node.http}`;
const mqttPort = Number(node.mqtt.split(':').at(-1));

/** An MQTT packet of less than 128 bytes. @param {number} type @param {Buffer[]} parts */
const packet = (type, ...parts) => Buffer.concat([Buffer.of(type, Buffer.concat(parts).length), ...parts]);
/** @param {string} text */
const prefixed = (text) => Buffer.concat([Buffer.of(0, text.length), Buffer.from(text)]);
/** @param {number} number */
function device(number) {
  const socket = connect(mqttPort, '127.0.0.1').resume();
  socket
    .on('error', () => undefined)
    .write(packet(0x10, prefixed('MQTT'), Buffer.of(4, 2, 0, 0), prefixed(`d-${number}`)));
  return socket;
}

async function register() {
  let next = 0;
  const work = async () => {
    for (let number = next++; number < DEVICES; number = next++) {
      const site = number % Math.ceil(DEVICES / 200);
      const body = JSON.stringify({ type: `type-${number % 5}`, site: `site-${site}`, region: `region-${site % 20}` });
      const put = { method: 'PUT', headers: { 'Content-Type': 'application/json' }, body };
      await waitUntil(`d-${number} is made`, async () =>
        (await (await fetch(`${origin}/api/v1/devices/d-${number}`, put)).text()).includes('"state"'),
      );
    }
  };
  await Promise.all(Array.from({ length: 64 }, work));
}

function makeEvents() {
  const talkers = Array.from({ length: ACTIVE_DEVICES }, (_, number) => device(number));
  let [passing, ticks, sent] = [device(ACTIVE_DEVICES), 0, 0];
  const began = performance.now();
  setInterval(() => {
    passing.destroy();
    passing = device(ACTIVE_DEVICES + (++ticks % (DEVICES - ACTIVE_DEVICES)));
    for (; sent + 2 * ticks < ((performance.now() - began) * EVENTS) / 1000; sent++) {
      const topic = prefixed(`$aws/things/d-${sent % ACTIVE_DEVICES}/shadow/update`);
      talkers[sent % ACTIVE_DEVICES]?.write(packet(0x30, topic, Buffer.from(`{"state":{"reported":{"n":${sent}}}}`)));
    }
  }, TICK_MS);
}

/** Measures the node's CPU use in percent of a core. Linux counts in 10 ms ticks. @param {number} pid */
async function cpuPercent(pid) {
  const ticks = () =>
    (readFileSync(`/proc/${pid}/stat`, 'utf8').split(') ')[1] ?? '')
      .split(' ')
      .slice(11, 13)
      .reduce((sum, field) => sum + Number(field), 0);
  await pause(3000);
  const before = ticks();
  await pause(SECONDS * 1000);
  return (ticks() - before) / SECONDS;
}

/** @param {number[]} all @param {number} digits */
function spread(all, digits) {
  const sorted = all.toSorted((one, other) => one - other).map((value) => value.toFixed(digits));
  return `median ${sorted[sorted.length >> 1] ?? ''} (${sorted[0] ?? ''} to ${sorted.at(-1) ?? ''})`;
}

/** @param {number} pid */
async function measureViewers(pid) {
  // Alternate the two measurements, so that drift affects both equally.
  const [alone, costs] = /** @type {[number[], number[]]} */ ([[], []]);
  for (let round = 0; round < Number(values.rounds); round++) {
    const without = await cpuPercent(pid);
    const pages = [];
    for (const path of VIEWERS) {
      pages.push(await browser.newPage());
      await pages.at(-1)?.goto(origin + path);
    }
    costs.push((await cpuPercent(pid)) - without);
    alone.push(without);
    for (const page of pages) await page.close();
    // A node keeps reading the other nodes' events for a minute after its last subscriber has left.
    if (values.nodes !== '1') await pause(61_000);
  }
  console.log(`the node at ${EVENTS} events/s, % of a core: ${spread(alone, 1)}`);
  console.log(`ten viewers add: ${spread(costs, 1)}`);
}

const browser = await chromium.launch(BROWSER);
try {
  await register();
  makeEvents();
  for (const [path, usable] of Object.entries({ '/': 'a[href^="/sites/site-"]', '/devices': 'tbody a' })) {
    const times = [];
    for (let round = 0; round < Number(values.rounds); round++) {
      const page = await browser.newPage();
      await page.goto(origin + path, { waitUntil: 'commit' });
      const shown = await page.waitForFunction((usable) => document.querySelector(usable) && performance.now(), usable);
      times.push(Number(await shown.jsonValue()));
      await page.close();
      // Let the cached counts expire before the next measurement.
      await pause(2000);
    }
    console.log(`${path} with ${DEVICES} devices and an empty cache, usable after ms: ${spread(times, 0)}`);
  }

  if (SECONDS > 0) await measureViewers(node.pid);
} finally {
  await browser.close();
  await stop();
}
process.exit();
