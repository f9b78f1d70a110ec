// An example app for customers. It has no back end: it talks to Umbel with the token of the identity provider.
// Umbel enforces all permissions. The app only hides the controls that a customer cannot use.
import { Api, ApiError } from './api.js';
import { subscribe } from './mqtt.js';
import { button, byId, celsius, element, showChart, showList, showStatus, showText } from './view.js';

/**
 * @typedef {{ api: string[], mqtt: string[], token_url: string, hints?: { device: string, code: string }[] }} Config
 * @typedef {'owner' | 'control' | 'view'} Access
 * @typedef {{ id: string, state: string, access: Access }} Device
 * @typedef {{ items: { id: string, access: Access }[], invitations: unknown[] }} Customers
 * @typedef {{ desired: { setpoint?: number }, reported: { setpoint?: number } }} Shadow
 * @typedef {{ metrics: { temperature?: { value: number } } }} LatestValues
 * @typedef {{ points: { at: string, avg: number }[] }} History
 */

/** The history has no events, so the app polls it. */
const POLL_INTERVAL_MS = 10_000;
const ACCESS_LABELS = { owner: 'owner', control: 'can control', view: 'can view' };

/** @type {Config} */
const config = await fetchJson('config.json');
const api = new Api(config.api, sessionStorage.getItem('token') ?? '');
let customer = '';
/** The ID of the device on the screen. */
let selected = '';
let isLoading = false;
let isOutdated = false;

// Login

/** A real app redirects to its identity provider here, and renews the token before it expires. */
onSubmit('login', async ({ user }) => {
  const options = { method: 'POST', headers: { 'Content-Type': 'application/json' }, body: JSON.stringify({ user }) };
  /** @type {{ access_token: string }} */
  const response = await fetchJson(config.token_url, options);
  sessionStorage.setItem('token', response.access_token);
  location.reload();
});

function logout() {
  sessionStorage.removeItem('token');
  location.reload();
}

byId('logout').onclick = logout;

// Actions

onSubmit('claim', async ({ device = '', code }) => {
  await api.request('POST', `${devicePath(device)}/claim`, { code });
  location.hash = encodeURIComponent(device);
});

onSubmit('set', async ({ setpoint }) => {
  await api.request('PATCH', `${devicePath()}/shadows/$classic`, { desired: { setpoint: Number(setpoint) } });
});

onSubmit('invite', async ({ access }) => {
  /** @type {{ code: string }} */
  const invitation = await api.request('POST', `${devicePath()}/invitations`, { access });
  showText('invitation-code', invitation.code);
  byId('invitation').hidden = false;
});

byId('withdraw').onclick = () => {
  byId('invitation').hidden = true;
  void run(() => api.request('DELETE', `${devicePath()}/invitations`));
};

byId('release').onclick = () => {
  if (!confirm(`Release ${selected}? You and your guests lose access to it and to its history.`)) return;
  void run(() => api.request('DELETE', `${devicePath()}/owner`));
};

byId('leave').onclick = () => {
  if (confirm(`Leave ${selected}? You need a new invitation to see it again.`)) removeGuest(customer);
};

/** @param {string} guest */
function removeGuest(guest) {
  void run(() => api.request('DELETE', `${devicePath()}/guests/${encodeURIComponent(guest)}`));
}

// Loading

/** Reloads the page's data. Calls during a load cause one more load. */
async function refresh() {
  isOutdated = true;
  if (isLoading || !api.token) return;

  isLoading = true;
  while (isOutdated) {
    isOutdated = false;
    try {
      if (!customer) await startSession();
      await loadDevices();
      showText('load-error', '');
    } catch (error) {
      showError('load-error', 'Cannot load your thermostats', error);
    }
  }
  isLoading = false;
}

async function startSession() {
  /** @type {{ customer: string }} */
  const me = await api.request('GET', '/me');
  customer = me.customer;
  showText('customer', customer);
  byId('home').hidden = false;

  void api.watch(() => void refresh());
  subscribe({
    urls: config.mqtt,
    user: customer,
    token: api.token,
    // Umbel limits the wildcard to the customer's devices, also to those that they claim later.
    filter: 'umbel/devices/+/telemetry',
    onstatus: (isLive) => showStatus('connection', isLive ? 'Live' : 'Reconnecting', isLive),
    onmessage: (topic, payload) => {
      if (topic !== `umbel/devices/${selected}/telemetry`) return;
      /** @type {unknown} */
      const telemetry = JSON.parse(payload);
      showText('temperature', celsius(/** @type {{ temperature?: unknown }} */ (telemetry).temperature));
    },
  });
}

async function loadDevices() {
  /** @type {{ items: Device[] }} */
  const { items: devices } = await api.request('GET', '/devices?limit=100');
  const device = devices.find(({ id }) => location.hash === `#${encodeURIComponent(id)}`) ?? devices[0];

  const tabs = devices.map(({ id }) => {
    const tab = button(id, () => (location.hash = encodeURIComponent(id)));
    tab.ariaCurrent = String(id === device?.id);
    return tab;
  });
  showList('devices', tabs);
  showHints(devices);
  byId('empty').hidden = Boolean(device);

  if (device?.id !== selected) {
    selected = device?.id ?? '';
    for (const id of ['device', 'sharing', 'invitation']) byId(id).hidden = true;
    showText('temperature', '–');
  }
  if (device) await loadDevice(device);
}

/** @param {Device} device */
async function loadDevice({ id, state, access }) {
  const parts = ['shadows/$classic', 'metrics', 'history?metric=temperature&from=-1h&step=10s', 'customers'];
  const responses = await Promise.all(parts.map((part) => getIfFound(`${devicePath(id)}/${part}`)));
  const [shadow, latest, history, customers] = /** @type {[Shadow?, LatestValues?, History?, Customers?]} */ (
    responses
  );

  showText('name', id);
  showStatus('presence', state === 'online' ? 'Online' : 'Offline', state === 'online');
  if (latest?.metrics.temperature) showText('temperature', celsius(latest.metrics.temperature.value));
  showText('desired', celsius(shadow?.desired.setpoint ?? shadow?.reported.setpoint));
  showText('reported', `Device reports ${celsius(shadow?.reported.setpoint)}`);
  showChart(history?.points ?? []);

  const rows = (customers?.items ?? []).map((member) => {
    const row = element(
      'li',
      'row',
      element('bdi', 'grow', member.id, ' ', element('span', 'muted', ACCESS_LABELS[member.access])),
    );
    if (access === 'owner' && member.access !== 'owner') row.append(button('Remove', () => removeGuest(member.id)));
    return row;
  });
  showList('customers', rows);

  byId('set').hidden = access === 'view';
  byId('read-only').hidden = access !== 'view';
  byId('invite').hidden = byId('release').hidden = access !== 'owner';
  byId('withdraw').hidden = !customers?.invitations.length;
  byId('leave').hidden = access === 'owner';
  byId('device').hidden = byId('sharing').hidden = false;
}

// Helpers

function devicePath(id = selected) {
  return `/devices/${encodeURIComponent(id)}`;
}

/**
 * A new device has no shadow, and a device that the customer has just lost has nothing at all.
 * @param {string} path
 * @returns {Promise<unknown>}
 */
async function getIfFound(path) {
  try {
    return await /** @type {Promise<unknown>} */ (api.request('GET', path));
  } catch (error) {
    if (error instanceof ApiError && error.status === 404) return undefined;
    throw error;
  }
}

/**
 * @template T
 * @param {string} url
 * @param {RequestInit} [options]
 * @returns {Promise<T>}
 */
async function fetchJson(url, options) {
  const response = await fetch(url, options);
  if (!response.ok) throw new Error(`${url} returned ${response.status}: ${await response.text()}`);
  /** @type {unknown} */
  const body = await response.json();
  return /** @type {T} */ (body);
}

/**
 * @param {string} id
 * @param {(fields: Record<string, string>) => Promise<void>} action
 */
function onSubmit(id, action) {
  const form = /** @type {HTMLFormElement} */ (byId(id));
  form.onsubmit = (event) => {
    event.preventDefault();
    const fields = [...new FormData(form)].map(([name, value]) => [
      name,
      typeof value === 'string' ? value.trim() : '',
    ]);
    void run(async () => {
      await action(Object.fromEntries(/** @type {[string, string][]} */ (fields)));
      form.reset();
    });
  };
}

/** @param {() => Promise<void>} action */
async function run(action) {
  showText('action-error', '');
  await action().catch((/** @type {unknown} */ error) => showError('action-error', 'The request failed', error));
  await refresh();
}

/**
 * @param {string} id
 * @param {string} summary
 * @param {unknown} error
 */
function showError(id, summary, error) {
  if (error instanceof ApiError && error.status === 401) logout();
  else showText(id, `${summary}: ${error instanceof Error ? error.message : String(error)}`);
}

/**
 * Offers the claim codes of the demo's thermostats.
 * @param {Device[]} devices The customer's devices.
 */
function showHints(devices) {
  const hints = (config.hints ?? []).filter((hint) => !devices.some(({ id }) => id === hint.device));
  const buttons = hints.map((hint) => button(hint.device, () => fillClaimForm(hint)));
  showList('hints', buttons);
  byId('demo').hidden = hints.length === 0;
}

/** @param {Record<string, string>} hint */
function fillClaimForm(hint) {
  for (const input of byId('claim').querySelectorAll('input')) input.value = hint[input.name] ?? '';
}

// Start

byId('login').hidden = Boolean(api.token);
byId('account').hidden = !api.token;

addEventListener('hashchange', () => void refresh());
setInterval(() => void refresh(), POLL_INTERVAL_MS);
void refresh();
