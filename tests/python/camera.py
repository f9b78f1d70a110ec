"""Helpers for `cameras.py`: a protocol-level camera simulator, a killable node, and a mock Telegram server."""

import http.client
import io
import json
import os
import socket
import ssl
import subprocess
import threading
import uuid
import warnings
import zipfile
from dataclasses import dataclass
from email import message_from_bytes, policy
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

import paho.mqtt.client as paho
from common import PATIENCE, Inbox, eventually

KEY = bytes(range(16))
JPEG = b"\xff\xd8\xff\xe0" + bytes(range(256))
Json = dict[str, Any]


def aes(direction: str, data: bytes, key: bytes = KEY) -> bytes:
    command = ["openssl", "enc", direction, "-aes-128-cbc", "-K", key.hex(), "-iv", "00" * 16]
    return subprocess.run(command, input=data, capture_output=True, check=True).stdout


def archive(*entries: tuple[str | zipfile.ZipInfo, bytes]) -> bytes:
    out = io.BytesIO()
    with warnings.catch_warnings(action="ignore"), zipfile.ZipFile(out, "w", zipfile.ZIP_DEFLATED) as packed:
        for name, data in entries:
            packed.writestr(name, data)
    return out.getvalue()


PACKETS = (b"\x47" + bytes(187)) * 2
THUMBNAIL = archive(("thumbnail.jpg", JPEG))
RECORDING = archive(("/aes.key", KEY), *((f"/1080p/{n}.ts", aes("-e", PACKETS)) for n in (1, 10, 2)), ("/720p/3.ts", b"worse"))


@dataclass
class Answer:
    status: int
    headers: http.client.HTTPMessage
    body: bytes

    def json(self, status: int = 200) -> Any:
        assert self.status == status, self
        return json.loads(self.body)


def ask(connection: http.client.HTTPConnection, method: str, path: str, body: Any, headers: dict[str, str]) -> Answer:
    if isinstance(body, dict):
        body, headers = json.dumps(body).encode(), {"Content-Type": "application/json", **headers}
    connection.request(method, path, body, {name: value.encode() for name, value in headers.items()})
    response = connection.getresponse()
    answer = Answer(response.status, response.headers, response.read())
    connection.close()
    return answer


class Dev:
    """`umbel dev --profile hive-cam`, in a time zone far from that of its cameras."""

    def __init__(self, program: str, folder: Path, nodes: int = 1) -> None:
        self.folder, self.data = folder, folder / "data"
        self._command = [program, "dev", "--profile", "hive-cam", "--any-port", "--nodes", str(nodes), "--data", str(self.data)]
        self.start()

    def start(self, **settings: str) -> None:
        ports = self.folder / "ports.json"
        ports.unlink(missing_ok=True)
        environment = {**os.environ, "TZ": "Asia/Tokyo", "UMBEL__CLUSTER__SHARDS": "6", **settings}
        with (self.folder / "log").open("a") as log:
            self._process = subprocess.Popen([*self._command, "--ports-file", ports], env=environment, stdout=log, stderr=log)
        eventually("the ports file", lambda: ports.exists() or self._process.poll() is not None, 4 * PATIENCE)
        self.ports = json.loads(ports.read_text())
        self.nodes = self.ports.get("nodes", [self.ports])
        self.tls = ssl.create_default_context(cafile=self.ports["ca"])

    def kill(self) -> None:
        self._process.kill()
        self._process.wait()

    def __enter__(self) -> "Dev":
        return self

    def __exit__(self, failure: object, *_: object) -> None:
        self._process.terminate()
        self._process.wait()
        if failure:
            print((self.folder / "log").read_text()[-6000:])

    def api(self, method: str, path: str, body: Any = None, node: int = 0) -> Answer:
        return ask(http.client.HTTPConnection(self.nodes[node]["http"], timeout=2 * PATIENCE), method, path, body, {})

    def secure(self, method: str, path: str, body: Any = None, **headers: str) -> Answer:
        return ask(http.client.HTTPSConnection(self.ports["api"], context=self.tls), method, path, body, headers)

    def port(self, method: str, path: str, body: Any = None, headers: dict[str, str] | None = None, node: int = 0) -> Answer:
        connection = http.client.HTTPSConnection(self.nodes[node]["camera"], context=self.tls, timeout=2 * PATIENCE)
        return ask(connection, method, path, body, headers or {})

    def socket(self) -> ssl.SSLSocket:
        host, port = self.ports["camera"].split(":")
        return self.tls.wrap_socket(socket.create_connection((host, int(port)), PATIENCE), server_hostname=host)

    def event(self, event: str, has: str = "event_id", node: int = 0) -> Json:
        """Waits until the only event with this ID has the field `has`, and returns the event."""

        def look() -> Json | None:
            found = self.api("GET", f"/api/events?event_id={event}", node=node).json()
            assert len(found) <= 1, found
            return found[0] if found and found[0][has] is not None else None

        return eventually(f"{event} has {has}", look)

    def files(self) -> list[Path]:
        """Returns the media files, without the store's metadata files."""
        found = [Path(folder, name) for folder, _, names in os.walk(self.data / "state/media") for name in names]
        return sorted(path for path in found if len(path.name) >= 32 and path.parent.name != "pending")


class Camera:
    def __init__(self, dev: Dev, id: str) -> None:
        self.dev, self.id, self.commands = dev, id, Inbox()

    def connect(self, node: int = 0) -> None:
        """Fetches the connection settings, connects with a last will, and subscribes."""
        self.mqtt = self.dev.port("GET", f"/hivecam/{self.id}", node=node).json()["mqtt"]
        self.credentials = self.dev.port("GET", f"/hivecam/cert/{self.id}", node=node).json()
        pair = self.dev.folder / "mqtt.pem"
        pair.write_text(f"{self.credentials['certificatePem']}\n{self.credentials['privateKey']}\n")
        tls = ssl.create_default_context(cadata=self.credentials["caCertificate"])
        tls.maximum_version = ssl.TLSVersion.TLSv1_2
        tls.load_cert_chain(pair)
        self._acks = Inbox()
        self._paho = paho.Client(paho.CallbackAPIVersion.VERSION2, self.id, reconnect_on_failure=False)
        self._paho.on_connect = lambda _client, _data, _flags, reason, _properties: self._acks.put(reason)
        self._paho.on_subscribe = lambda _client, _data, _id, reasons, _properties: self._acks.put(reasons[0])
        self._paho.on_publish = lambda _client, _data, _id, reason, _properties: self._acks.put(reason)
        self._paho.on_message = lambda _client, _data, message: self.commands.put((message.topic, json.loads(message.payload)))
        self._paho.tls_set_context(tls)
        self._paho.username_pw_set("?SDK=C&Version=2.1.1")
        self._paho.will_set(self.mqtt["topics"]["disconnect"], '{"status":"disconnected","timestamp":1}', qos=1)
        self._paho.connect(self.mqtt["broker"], self.mqtt["port"])
        self._paho.loop_start()
        assert not self._acks.take("CONNACK").is_failure
        self._paho.subscribe(self.mqtt["topics"]["subscribe"] + "/#", qos=1)
        assert not self._acks.take("SUBACK").is_failure

    def cut(self) -> None:
        """Closes the connection without DISCONNECT."""
        self._paho.socket().shutdown(socket.SHUT_RDWR)
        self._paho.loop_stop()

    def publish(self, topic: str, below: str, message: Json) -> None:
        self._paho.publish(self.mqtt["topics"][topic] + below, json.dumps(message), qos=1)
        self._acks.take("PUBACK")

    def hello(self) -> None:
        self.publish("connect", "", {"status": "connected", "ipAddress": "192.0.2.41", "device": {"softwareVersion": "V117"}})

    def start(self, event: str, kind: str = "MOTION", **more: Any) -> None:
        self.publish("publish", "/activity/start", {"eventId": event, "activityType": kind, **more})

    def command(self, name: str) -> Json:
        """Returns the next command, and asserts that it has this name."""
        topic, said = self.commands.take(name)
        assert topic == f"prod/honeycomb/{self.id}/{name}", (topic, said)
        return said

    def presign(self, name: str, category: str = "activity", node: int = 0) -> str:
        wish = {"fileName": name, "category": category, "metadata": {"x-amz-meta-sourceId": self.id}}
        return urlsplit(self.dev.port("POST", "/fileservice/presignedUploadUrl", wish, node=node).json()["url"]).path

    def put(self, event: str, file: bytes, category: str = "activity", node: int = 0) -> Answer:
        """Gets an upload URL from the first node, and uploads to the given node."""
        headers = {"x-amz-meta-sourceId": self.id, "x-amz-meta-eventId": event, "x-amz-meta-activityType": "MOTION_ALL"}
        return self.dev.port("PUT", self.presign(f"{event}-1-0.zip", category), file, headers, node)

    def upload(self, event: str, file: bytes, node: int = 0) -> None:
        answer = self.put(event, file, "thumbnail" if file is THUMBNAIL else "activity", node)
        assert (answer.status, answer.body) == (200, b""), answer


def new_event() -> str:
    return str(uuid.uuid4())


class Telegram:
    """Records each call with its fields. Rejects calls that match a key of `refusals`."""

    def __init__(self) -> None:
        self.calls: list[Json] = []
        self.refusals: dict[str, tuple[int, Json]] = {}
        outer, numbers = self, iter(range(100, 10_000))

        class Handler(BaseHTTPRequestHandler):
            def do_POST(self) -> None:
                body = self.rfile.read(int(self.headers["Content-Length"]))
                call = {"method": self.path.removeprefix("/bot1:secret/"), **members(self.headers["Content-Type"], body)}
                word = next((word for word in list(outer.refusals) if word in str(call)), None)
                if word:
                    status, answer = outer.refusals.pop(word)
                else:
                    status, answer = 200, {"ok": True, "result": {"message_id": (number := next(numbers))}}
                    outer.calls.append({**call, "answered": number})
                self.send_response(status)
                self.end_headers()
                self.wfile.write(json.dumps(answer).encode())

            def log_message(self, *_: Any) -> None:
                pass

        self._server = ThreadingHTTPServer(("127.0.0.1", 0), Handler)
        threading.Thread(target=self._server.serve_forever, daemon=True).start()

    def join(self, dev: Dev) -> None:
        spec = {"type": "telegram", "token": "1:secret", "chat_id": -7, "base_url": f"http://127.0.0.1:{self._server.server_port}"}
        dev.api("POST", "/api/v1/channels", {"name": "home", "spec": spec}).json(201)
        for node in range(len(dev.nodes)):
            eventually("the channel is known", lambda node=node: dev.api("GET", "/api/v1/channels/home", node=node).status == 200)

    def about(self, words: str, at_least: int = 0) -> list[Json]:
        def found() -> list[Json]:
            return [call for call in self.calls if words in str(call)]

        eventually(f"{at_least} calls about {words} in {self.calls}", lambda: len(found()) >= at_least)
        return found()

    def methods(self, words: str, at_least: int = 0) -> list[str]:
        return [call["method"] for call in self.about(words, at_least)]


def members(content_type: str, body: bytes) -> Json:
    if content_type == "application/json":
        return json.loads(body)
    form = message_from_bytes(f"Content-Type: {content_type}\r\n\r\n".encode() + body, policy=policy.HTTP)
    parts = {part.get_param("name", header="content-disposition"): part.get_payload(decode=True) for part in form.iter_parts()}
    return {name: value if name == "photo" else value.decode() for name, value in parts.items()}
