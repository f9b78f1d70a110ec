/** Scripts that connect a device with its downloaded files. The browser tests run each of them. */

export interface Connection {
  id: string;
  host: string;
  port: number;
  /** The port of the HTTPS API, if the node has one. */
  apiPort: number | undefined;
  /** Whether `ca.pem` verifies the server. If not, the scripts use the system's CAs. */
  hasCa: boolean;
}

export interface Snippet {
  label: string;
  file: string;
  interpreter: string;
  text: string;
}

function shellWord(text: string): string {
  return /^[\w./:-]+$/.test(text) ? text : `'${text.replaceAll("'", "'\\''")}'`;
}

export function snippets({ id, host, port, apiPort, hasCa }: Connection): Snippet[] {
  const topic = `umbel/devices/${id}/telemetry`;
  const payload = `'{"temperature": 21.5}'`;
  const urlHost = host.includes(':') ? `[${host}]` : host;
  const server = apiPort ? ` --server ${shellWord(`https://${urlHost}:${apiPort}`)}` : '';

  const mosquitto = `mosquitto_pub -h ${shellWord(host)} -p ${port} -i ${shellWord(id)} \\
  ${hasCa ? '--cafile ca.pem' : '--capath /etc/ssl/certs'} --cert device.pem --key device.key \\
  -q 1 -t ${shellWord(topic)} -m ${payload}
`;
  const python = `# pip install 'paho-mqtt>=2'
import paho.mqtt.client as mqtt

client = mqtt.Client(mqtt.CallbackAPIVersion.VERSION2, ${JSON.stringify(id)})
client.tls_set(${hasCa ? 'ca_certs="ca.pem", ' : ''}certfile="device.pem", keyfile="device.key")
client.connect(${JSON.stringify(host)}, ${port})
client.loop_start()
message = client.publish(${JSON.stringify(topic)}, ${payload}, qos=1)
message.wait_for_publish(timeout=20)
client.disconnect()
client.loop_stop()
if not message.is_published():
    raise SystemExit("Not delivered. See the device's last error in the console.")
`;
  const reminder = server
    ? ''
    : '# To send events and renew the certificate, add --server https://HOST:PORT to provision.\n';
  const edge = `${reminder}export UMBEL_EDGE_DIR="$PWD/edge"
umbel-edge provision --own --again --cert device.pem --key device.key${hasCa ? ' --ca ca.pem' : ''} \\
  --mqtt ${shellWord(`${urlHost}:${port}`)}${server} &&
umbel-edge send telemetry ${payload} &&
umbel-edge run
`;
  return [
    { label: 'mosquitto', file: 'mosquitto.sh', interpreter: 'sh', text: mosquitto },
    { label: 'Python', file: 'connect.py', interpreter: 'python3', text: python },
    { label: 'umbel-edge', file: 'umbel-edge.sh', interpreter: 'sh', text: edge },
  ];
}
