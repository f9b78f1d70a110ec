"""Clients for the HTTP API, its event stream, and MQTT."""

import http.client
import json
import ssl
import time

import paho.mqtt.client as paho
import requests
from common import PATIENCE, Inbox
from paho.mqtt.packettypes import PacketTypes
from paho.mqtt.properties import Properties

CLOSED = "closed"
NOT_AUTHORIZED = 0x87
QUOTA_EXCEEDED = 0x97


class Api:
    """A path without a leading slash is relative to /api/v1."""

    def __init__(self, node, token=None, listener="api"):
        self.node, self.listener = node, listener
        self.session = requests.Session()
        self.session.trust_env = False
        self.session.verify = node.ca
        if token:
            self.session.headers["Authorization"] = f"Bearer {token}"

    def request(self, method, path, body=None, **options):
        """Retries after 503, because a busy machine can cause an election."""
        scheme = "http" if self.listener == "http" else "https"
        url = f"{scheme}://{self.node.ports[self.listener]}{'' if path.startswith('/') else '/api/v1/'}{path}"
        deadline = time.monotonic() + PATIENCE
        while True:
            response = self.session.request(method, url, json=body, timeout=PATIENCE, allow_redirects=False, **options)
            if response.status_code != 503 or time.monotonic() > deadline:
                return response
            time.sleep(0.1)

    def status(self, method, path, body=None, **options):
        return self.request(method, path, body, **options).status_code

    def call(self, method, path, body=None, **options):
        response = self.request(method, path, body, **options)
        assert response.ok, f"{method} {path}: {response.text}"
        return json.loads(response.text or "null")

    def get(self, path, **query):
        return self.call("GET", path, params=query)

    def items(self, path, **query):
        return self.get(path, **query)["items"]

    def put(self, path, **spec):
        return self.call("PUT", path, {"spec": spec})

    def desire(self, device, shadow="$classic", **desired):
        return self.call("PATCH", f"devices/{device}/shadows/{shadow}", {"desired": desired})


class EventStream:
    def __init__(self, node, token, query="", headers=None):
        self.connection = http.client.HTTPSConnection(node.ports["api"], timeout=PATIENCE, context=node.tls)
        headers = {"Authorization": f"Bearer {token}"} | (headers or {})
        self.connection.request("GET", f"/api/v1/events{query}", headers=headers)
        self.response = self.connection.getresponse()
        self.status = self.response.status

    def events(self):
        """Yields the kind and the JSON text of each event, until the node ends the stream."""
        deadline, kind = time.monotonic() + PATIENCE, None
        while line := self.response.readline().decode():
            assert time.monotonic() < deadline, "the stream has only heartbeats"
            field, _, value = line.partition(":")
            if field == "event":
                kind = value.strip()
            elif field == "data":
                yield kind, value.strip()

    def until(self, text):
        """Returns what precedes the first event that contains the text."""
        earlier = []
        for event in map(" ".join, self.events()):
            if text in event:
                return "\n".join(earlier)
            earlier.append(event)
        raise AssertionError(f"the stream ended before {text}: {earlier}")

    def wait_until_closed(self):
        try:
            return list(self.events())
        except (http.client.IncompleteRead, ConnectionError, ssl.SSLEOFError):
            return []

    def close(self):
        self.response.close()
        self.connection.close()


class Mqtt:
    """A Paho client that waits for each acknowledgment, and never reconnects."""

    def __init__(self, node, listener, client_id, login=None, version=5, persistent=False, will=None, tls=None):
        self.acks, self.messages, self.seen = Inbox(), Inbox(), []
        self.paho = paho.Client(
            paho.CallbackAPIVersion.VERSION2,
            client_id,
            clean_session=None if version == 5 else not persistent,
            protocol=version,
            transport="websockets" if listener == "wss" else "tcp",
            reconnect_on_failure=False,
        )
        self.paho.on_connect = lambda _client, _data, flags, code, _: self.acks.put((code.value, flags.session_present))
        self.paho.on_subscribe = lambda _client, _data, _id, codes, _: self.acks.put([code.value for code in codes])
        self.paho.on_unsubscribe = lambda *_: self.acks.put(None)
        self.paho.on_publish = lambda _client, _data, _id, code, _: self.acks.put(code.value)
        self.paho.on_disconnect = lambda *_: self.acks.put(CLOSED)
        self.paho.on_message = self._receive
        if login:
            self.paho.username_pw_set(*login)
        if login or tls:
            self.paho.tls_set_context(tls or node.tls)
        if will:
            self.paho.will_set(will, "{}")

        options = {}
        if version == 5:
            options = {"clean_start": not persistent, "properties": Properties(PacketTypes.CONNECT)}
            options["properties"].SessionExpiryInterval = 3600 if persistent else 0
        host, port = node.ports[listener].split(":")
        self.paho.connect_timeout = PATIENCE
        self.paho.connect(host, int(port), keepalive=600, **options)
        self.paho.loop_start()
        connack = self.acks.take("CONNACK")
        self.code, self.session_present = (CLOSED, False) if connack == CLOSED else connack

    def _receive(self, _client, _data, message):
        item = (message.topic, message.payload.decode(errors="replace"))
        self.seen.append(item)
        self.messages.put(item)

    def try_subscribe(self, *filters):
        self.paho.subscribe([(one, 1) for one in filters])
        return self.acks.take("SUBACK")

    def subscribe(self, *filters):
        assert self.code == 0
        assert self.try_subscribe(*filters) == [1] * len(filters), filters
        return self

    def unsubscribe(self, topic_filter):
        self.paho.unsubscribe(topic_filter)
        self.acks.take("UNSUBACK")

    def try_publish(self, topic, payload, retain=False):
        self.paho.publish(topic, payload if isinstance(payload, str) else json.dumps(payload), 1, retain)
        return self.acks.take(f"PUBACK of {topic}")

    def publish(self, topic, payload, retain=False):
        assert self.try_publish(topic, payload, retain) in (0, 0x10), topic

    def receive(self, topic, text=""):
        _, payload = self.messages.take(f"{topic} {text}", lambda item: item[0] == topic and text in item[1])
        return payload

    def has_seen(self, text):
        return any(text in topic or text in payload for topic, payload in self.seen)

    def wait_until_closed(self):
        self.acks.take("the end of the connection", lambda ack: ack == CLOSED)

    def close(self):
        self.paho.disconnect()
        self.paho.loop_stop()
