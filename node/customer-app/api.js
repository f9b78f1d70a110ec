// Umbel's HTTPS API. Any node answers any request, so the app tries the next node if one fails.

const REQUEST_TIMEOUT_MS = 10_000;
/** Umbel sends a heartbeat on an idle event stream every 15 seconds. */
const STREAM_TIMEOUT_MS = 40_000;
const RETRY_DELAY_MS = 1000;

/** An error response of a node. */
export class ApiError extends Error {
  /**
   * @param {number} status
   * @param {string} message
   */
  constructor(status, message) {
    super(message);
    this.status = status;
  }
}

export class Api {
  /**
   * @param {string[]} urls The base URL of each node.
   * @param {string} token The customer's JWT.
   */
  constructor(urls, token) {
    this.urls = urls;
    this.token = token;
    /** The index of the node that answered last. */
    this.node = 0;
  }

  /**
   * @template T
   * @param {'GET' | 'POST' | 'PATCH' | 'DELETE'} method
   * @param {string} path Relative to `/api/v1`.
   * @param {object} [body]
   * @returns {Promise<T>}
   */
  async request(method, path, body) {
    const response = await this.#send(method, path, body);
    /** @type {unknown} */
    const result = response.status === 204 ? undefined : await response.json();
    return /** @type {T} */ (result);
  }

  /**
   * Calls `onchange` after each event of the customer's devices, and after each reconnect. Umbel also sends an event
   * when the customer gains or loses a device. `EventSource` cannot send a token, so this uses `fetch`.
   * @param {() => void} onchange
   */
  async watch(onchange) {
    for (;;) {
      try {
        await this.#readEvents(onchange);
      } catch (error) {
        if (error instanceof ApiError && error.status === 401) return;
      }
      // The random delay spreads the reconnects of all apps after a node failure.
      await new Promise((resolve) => setTimeout(resolve, RETRY_DELAY_MS * (1 + Math.random())));
    }
  }

  /** @param {() => void} onchange */
  async #readEvents(onchange) {
    const response = await this.#send('GET', '/events');
    const reader = response.body?.pipeThrough(new TextDecoderStream()).getReader();
    if (!reader) return;
    onchange();

    let partialLine = '';
    for (;;) {
      const timer = setTimeout(() => void reader.cancel(), STREAM_TIMEOUT_MS);
      const { done, value } = await reader.read();
      clearTimeout(timer);
      if (done) return;

      const lines = (partialLine + value).split('\n');
      partialLine = lines.pop() ?? '';
      if (lines.some((line) => line.startsWith('event:'))) onchange();
    }
  }

  /**
   * Tries each node once. A retry can repeat a write, which does no harm for the writes of this app.
   * @param {string} method
   * @param {string} path
   * @param {object} [body]
   */
  async #send(method, path, body) {
    const headers = {
      Authorization: `Bearer ${this.token}`,
      'Content-Type': method === 'PATCH' ? 'application/merge-patch+json' : 'application/json',
    };
    const first = this.node;
    for (let attempt = 0; attempt < this.urls.length; attempt++) {
      const node = (first + attempt) % this.urls.length;
      const timeout = new AbortController();
      const timer = setTimeout(() => timeout.abort(), REQUEST_TIMEOUT_MS);
      const options = { method, headers, body: JSON.stringify(body), signal: timeout.signal };
      const response = await fetch(`${this.urls[node] ?? ''}/api/v1${path}`, options).catch(() => undefined);
      clearTimeout(timer);
      if (!response || response.status >= 500) continue;

      this.node = node;
      if (response.ok) return response;
      /** @type {unknown} */
      const problem = await response.json();
      const { title, detail } = /** @type {{ title: string, detail?: string }} */ (problem);
      throw new ApiError(response.status, detail ?? title);
    }
    throw new Error('no node of Umbel is available. Check your connection, and try again.');
  }
}
