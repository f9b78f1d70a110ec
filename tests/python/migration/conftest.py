"""One node with a shared port 443, for all tests."""

import json
import os
import socket
import ssl
import struct
import subprocess

import boto3
import pytest
import requests
from stand_ins import V1_WEBSOCKET_HOST, eventually

CONFIG = """
node.data_dir = "data"
cluster.shards = 2
http.bind = "127.0.0.1:8080"
tls = { ca = "ca/ca.pem", certificate = "ca/server.pem", key = "ca/server.key" }

[[listener]]
name = "shared"
kind = "alpn"
bind = "127.0.0.1:443"
identity = "registered-certificate"
authorizer = "default"
"""


def text(value):
    return struct.pack("!H", len(value)) + value.encode()


class Client:
    """A minimal MQTT 5 client, which shows reason codes and resumes TLS sessions."""

    def __init__(self, context, client_id, username=None, password="", session=None, persistent=False):
        self.socket = context.wrap_socket(
            socket.create_connection(("127.0.0.1", 443), 60), server_hostname="localhost", session=session
        )
        flags, login = (0xC0, text(username) + text(password)) if username else (0, b"")
        self.code = self.request(
            0x10, text("MQTT") + bytes([5, flags | (0 if persistent else 2), 0, 0, 0]) + text(client_id) + login
        )[3]

    def request(self, kind, body):
        length = [len(body)] if len(body) < 128 else [len(body) % 128 + 128, len(body) // 128]
        self.socket.sendall(bytes([kind, *length]) + body)
        response = self.socket.recv(4096)
        return response[1:] if response[1] > 127 else response

    def may_publish(self, topic, payload=b"{}"):
        response = self.request(0x32, text(topic) + b"\0\1\0" + payload)
        assert response[0] != 0xE0, "disconnected"
        return response[4:5] < b"\x80"

    def may_subscribe(self, topic):
        assert self.code == 0
        return self.request(0x82, b"\0\1\0" + text(topic) + b"\0")[-1] < 0x80

    def call(self, topic, request):
        """Returns the response of a service topic."""
        assert self.may_subscribe(f"{topic}/accepted")
        assert self.may_subscribe(f"{topic}/rejected")
        response = self.request(0x30, text(topic) + b"\0" + json.dumps(request).encode())
        return json.loads(response[response.index(b'{"') :])

    def is_disconnected(self):
        return self.socket.recv(4096)[:1] in (b"\xe0", b"")


class Node:
    def __init__(self, folder):
        self.folder, self.ca = folder, str(folder / "ca/ca.pem")

    def run(self, *arguments, code=0):
        done = subprocess.run(
            [os.environ["UMBEL"], *arguments], cwd=self.folder, capture_output=True, text=True, check=False
        )
        assert done.returncode == code, done.stdout + done.stderr
        return done.stdout + done.stderr

    def api(self, method, path, body=None):
        base = "http://127.0.0.1:8080/api/v1/"
        key = (self.folder / requests.get(base + "me").json()["key_file"]).read_text().strip()
        response = requests.request(method, base + path, json=body, headers={"Authorization": f"Bearer {key}"})
        assert response.ok, response.text
        return json.loads(response.text or "null")

    def put(self, path, **spec):
        return self.api("PUT", path, {"spec": spec})

    def token(self, name, **spec):
        return name, self.put(f"tokens/{name}", **{"user": "ada", "aws": True} | spec)["token"]

    def boto(self, service, keys=None, **options):
        key, secret = keys or self.keys
        return boto3.client(
            service,
            endpoint_url="https://localhost",
            verify=self.ca,
            aws_access_key_id=key,
            aws_secret_access_key=secret,
            **options,
        )

    def tls(self, certificate=None):
        context = ssl.create_default_context(cafile=self.ca)
        context.set_alpn_protocols(["x-amzn-mqtt-ca" if certificate else "mqtt"])
        if certificate:
            context.load_cert_chain(*certificate.files)
        return context

    def connect(self, client_id, certificate=None, context=None, **options):
        return Client(context or self.tls(certificate), client_id, **options)


@pytest.fixture(scope="session")
def node(tmp_path_factory):
    os.environ.update(
        AWS_DEFAULT_REGION="eu-central-1",
        AWS_REGION="eu-central-1",
        AWS_ACCESS_KEY_ID="source",
        AWS_SECRET_ACCESS_KEY="source",
        AWS_EC2_METADATA_DISABLED="true",
        NO_PROXY="*",
        no_proxy="*",
    )
    node = Node(tmp_path_factory.mktemp("node"))
    node.run("ca", "init", "--dir", "ca")
    node.run("ca", "server", "localhost", V1_WEBSOCKET_HOST, "--dir", "ca")
    (node.folder / "umbel.toml").write_text(CONFIG)
    command = [os.environ["UMBEL"], "node", "--config", "umbel.toml", "--ports-file", "ports", "--until-eof"]
    with subprocess.Popen(command, cwd=node.folder, stdin=subprocess.PIPE) as process:
        eventually(lambda: (node.folder / "ports").exists() or process.poll() is not None)
        node.put("users/ada", roles=["admin"])
        node.keys = node.token("backend")
        yield node
        process.kill()
