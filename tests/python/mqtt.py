"""A Paho client that waits for each acknowledgment, for scripts that simulate a device or subscribe to events."""

import json
from typing import Any

import paho.mqtt.client as paho
from common import Inbox


class Client:
    """An MQTT 3.1.1 connection. `tls` holds the paths of the CA, certificate and key."""

    def __init__(self, port: str, name: str, tls: tuple[str, str, str] | None = None, source: str = "") -> None:
        self._acks, self.messages = Inbox(), Inbox()
        self._paho = paho.Client(paho.CallbackAPIVersion.VERSION2, name, clean_session=False)
        self._paho.on_connect = lambda _client, _data, _flags, reason, _properties: self._acks.put(reason)
        self._paho.on_subscribe = lambda _client, _data, _id, reasons, _properties: self._acks.put(reasons[0])
        self._paho.on_message = lambda _client, _data, message: self.messages.put((message.topic, message.payload))
        if tls:
            self._paho.tls_set(*tls)
        self._paho.connect("localhost", int(port), bind_address=source)
        self._paho.loop_start()
        assert not self._acks.take("CONNACK").is_failure, name

    def subscribe(self, topic: str) -> None:
        self._paho.subscribe(topic, qos=1)
        assert not self._acks.take("SUBACK").is_failure, topic

    def publish(self, topic: str, payload: object) -> None:
        self._paho.publish(topic, json.dumps(payload), qos=1)

    def receive(self, topic: str) -> Any:
        """The next JSON message on a topic."""
        return json.loads(self.messages.take(topic, lambda message: message[0] == topic)[1])

    def close(self) -> None:
        self._paho.disconnect()
        self._paho.loop_stop()
