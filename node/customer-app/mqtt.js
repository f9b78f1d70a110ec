// A minimal MQTT 3.1.1 client over WebSocket: one subscription with QoS 0.
// It keeps this example free of dependencies. A real app uses MQTT.js, with the token as the password.

const [CONNECT, CONNACK, PUBLISH, SUBSCRIBE, SUBACK, PINGREQ] = [0x10, 0x20, 0x30, 0x82, 0x90, 0xc0];
const KEEP_ALIVE_SECONDS = 10;
const RETRY_DELAY_MS = 1000;

/**
 * @typedef {object} Subscription
 * @property {string[]} urls The WebSocket URL of each node.
 * @property {string} user
 * @property {string} token
 * @property {string} filter
 * @property {(topic: string, payload: string) => void} onmessage
 * @property {(isLive: boolean) => void} onstatus
 */

/**
 * Subscribes on the first node, and on the next one whenever the connection fails.
 * @param {Subscription} subscription
 */
export function subscribe(subscription, node = 0) {
  const { urls, user, token, filter, onmessage, onstatus } = subscription;
  const socket = new WebSocket(urls[node % urls.length] ?? '', 'mqtt');
  socket.binaryType = 'arraybuffer';

  let hasReceived = false;
  const keepAlive = setInterval(() => {
    if (hasReceived) socket.send(encode(PINGREQ, []));
    else reconnect();
    hasReceived = false;
  }, KEEP_ALIVE_SECONDS * 1000);

  function reconnect() {
    clearInterval(keepAlive);
    socket.onclose = null;
    socket.close();
    onstatus(false);
    setTimeout(() => subscribe(subscription, node + 1), RETRY_DELAY_MS * (1 + Math.random()));
  }

  socket.onclose = reconnect;
  socket.onopen = () => {
    const flags = 0b1100_0010; // User name, password and clean session.
    const header = [...encodeString('MQTT'), 4, flags, 0, KEEP_ALIVE_SECONDS];
    socket.send(encode(CONNECT, [...header, ...[crypto.randomUUID(), user, token].flatMap(encodeString)]));
  };

  // A WebSocket message can hold several packets, or a part of one.
  let buffer = new Uint8Array();
  socket.onmessage = (/** @type {MessageEvent<ArrayBuffer>} */ { data }) => {
    hasReceived = true;
    buffer = Uint8Array.from([...buffer, ...new Uint8Array(data)]);
    for (let packet = decode(buffer); packet; packet = decode(buffer)) {
      const { type, body, size } = packet;
      buffer = buffer.slice(size);

      // The broker closes the connection after a CONNACK with an error.
      if (type === CONNACK && body[1] === 0) socket.send(encode(SUBSCRIBE, [0, 1, ...encodeString(filter), 0]));
      if (type === SUBACK) onstatus(body[2] === 0);
      if (type === PUBLISH) {
        const topicEnd = 2 + new DataView(body.buffer).getUint16(0);
        const decoder = new TextDecoder();
        onmessage(decoder.decode(body.slice(2, topicEnd)), decoder.decode(body.slice(topicEnd)));
      }
    }
  };
}

/** @param {string} text */
function encodeString(text) {
  const bytes = new TextEncoder().encode(text);
  return [bytes.length >> 8, bytes.length & 0xff, ...bytes];
}

/**
 * @param {number} type
 * @param {number[]} body
 */
function encode(type, body) {
  const length = [];
  let rest = body.length;
  for (; rest > 0x7f; rest >>= 7) length.push((rest & 0x7f) | 0x80);
  return Uint8Array.from([type, ...length, rest, ...body]);
}

/**
 * Returns the first packet, or `undefined` if it is incomplete.
 * @param {Uint8Array} bytes
 */
function decode(bytes) {
  let length = 0;
  for (const [index, byte] of bytes.subarray(1, 5).entries()) {
    length += (byte & 0x7f) << (7 * index);
    if (byte & 0x80) continue;

    const size = index + 2 + length;
    return size > bytes.length ? undefined : { type: (bytes[0] ?? 0) & 0xf0, body: bytes.slice(index + 2, size), size };
  }
  return undefined;
}
