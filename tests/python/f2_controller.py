"""Simulates an F2 controller with Paho. Reads commands from standard input and prints events, both as JSON lines."""

import json
import sys
from pathlib import Path

import paho.mqtt.client as mqtt


def tell(**event: object) -> None:
    print(json.dumps(event), flush=True)


def main() -> None:
    port, folder, client_id = int(sys.argv[1]), Path(sys.argv[2]), sys.argv[3]
    client = mqtt.Client(mqtt.CallbackAPIVersion.VERSION2, client_id, protocol=mqtt.MQTTv311)
    client.tls_set(str(folder / "ca_cert"), str(folder / "client_cert"), str(folder / "private_key"))
    client.on_connect = lambda _c, _u, _flags, code, _p: tell(connected=not code.is_failure)
    client.on_disconnect = lambda _c, _u, _flags, _code, _p: tell(connected=False)
    client.on_subscribe = lambda _c, _u, _id, codes, _p: tell(granted=not codes[0].is_failure)
    client.on_message = lambda _c, _u, message: tell(topic=message.topic, payload=message.payload.decode())
    client.connect("localhost", port, keepalive=60)
    client.loop_start()
    for line in sys.stdin:
        order = json.loads(line)
        if "subscribe" in order:
            client.subscribe(order["subscribe"], qos=1)
        else:
            client.publish(order["topic"], order["payload"], qos=0)


if __name__ == "__main__":
    main()
