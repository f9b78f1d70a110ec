"""A vendor's cluster, with its staff, devices and customers."""

import itertools
import json
import os
import socket
import ssl
import subprocess
from functools import cached_property
from pathlib import Path

from clients import Api, EventStream, Mqtt
from common import eventually

UMBEL = Path(os.environ["UMBEL"]).resolve()
# docs/guarantees.md, "Revocation and catalog changes".
REVOCATION_SECONDS = 1
RIGHTS = [
    {"kinds": ["devices", "events"], "verbs": ["read"]},
    {"kinds": ["shadows"], "verbs": ["read", "write"]},
    {"kinds": ["commands"], "verbs": ["write"]},
]
PASSWORD = "a long enough password"
CONFIG = """
node.data_dir = "{name}"
http.bind = "127.0.0.1:0"
api.bind = "127.0.0.1:0"
aws.bind = "127.0.0.1:0"
mqtt.sys_interval = "1s"
tls = {{ ca = "ca/ca.pem", certificate = "ca/server.pem", key = "ca/server.key" }}
listener = [
  {{ name = "backend", kind = "tcp", bind = "127.0.0.1:0", identity = "anonymous" }},
  {{ name = "devices", kind = "tcp", bind = "127.0.0.1:0", identity = "client-id" }},
  {{ name = "certificates", kind = "tls", bind = "127.0.0.1:0", identity = "certificate" }},
  {{ name = "passwords", kind = "tls", bind = "127.0.0.1:0", identity = "password" }},
  {{ name = "tls", kind = "tls", bind = "127.0.0.1:0", identity = "authorizer", authorizer = "customer" }},
  {{ name = "wss", kind = "wss", bind = "127.0.0.1:0", identity = "authorizer", authorizer = "customer", origins = ["*"] }},
  {{ name = "trial", kind = "tls", bind = "127.0.0.1:0", identity = "authorizer", authorizer = "trial" }},
]
cluster.shards = 3
"""  # noqa: E501
MEMBER_CONFIG = """
cluster.node_name = "{name}"
cluster.bind = "{address}"
cluster.seeds = {seeds}
cluster.expected_nodes = 3
cluster.bootstrap_secret_file = "secret"
"""
_numbers = itertools.count(1000)


def unique(name):
    return f"{name}-{next(_numbers)}"


def telemetry(device):
    return f"umbel/devices/{device}/telemetry"


def shadow(device, rest):
    return f"$aws/things/{device}/shadow/{rest}"


def run(folder, *arguments):
    done = subprocess.run([UMBEL, *arguments], cwd=folder, env={}, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout + done.stderr


def cluster_address():
    """Seeds cannot have port 0. On an address of this process alone, a free port stays free."""
    with socket.create_server((f"127.95.{os.getpid() >> 8 & 255}.{os.getpid() % 254 + 1}", 0)) as probe:
        return "{}:{}".format(*probe.getsockname())


class Node:
    def __init__(self, folder, name, config=""):
        self.folder, self.name, self.process = folder, name, None
        self.ca = str(folder / "ca/ca.pem")
        self.tls = ssl.create_default_context(cafile=self.ca)
        self.config, self.ports_file = folder / f"{name}.toml", folder / f"{name}.json"
        self.config.write_text(CONFIG.format(name=name) + config)

    def spawn(self, **environment):
        self.ports_file.unlink(missing_ok=True)
        command = [UMBEL, "node", "--config", self.config, "--ports-file", self.ports_file, "--until-eof"]
        with (self.folder / f"{self.name}.log").open("a") as log:
            self.process = subprocess.Popen(
                command, cwd=self.folder, env=environment, stdin=subprocess.PIPE, stdout=log, stderr=log
            )

    def wait_until_ready(self):
        eventually("the ports file", lambda: self.ports_file.exists() or self.process.poll() is not None, 120)
        assert self.process.poll() is None, (self.folder / f"{self.name}.log").read_text()
        self.ports = json.loads(self.ports_file.read_text())
        local = Api(self, listener="http")
        eventually("readiness", lambda: local.status("GET", "/readyz") == 200, 120)
        self.local_token = (self.folder / local.get("me")["key_file"]).read_text().strip()
        self.staff = Api(self, self.local_token, "http")

    def start(self, **environment):
        self.spawn(**environment)
        self.wait_until_ready()

    def kill(self):
        if self.process:
            self.process.kill()
            self.process.communicate()
            self.process = None


class Vendor:
    """Staff use the first node, apps the second, and devices the third."""

    def __init__(self, folder, issuer, node_count):
        self.folder, self.issuer, self.connections = folder, issuer, []
        run(folder, "ca", "init", "--dir", "ca")
        run(folder, "ca", "server", "localhost", "127.0.0.1", "--dir", "ca")
        (folder / "secret").touch(0o600)
        (folder / "secret").write_text(os.urandom(32).hex())

        self.nodes, seeds = [], [cluster_address() for _ in range(node_count)]
        for address in seeds:
            name = unique("node")
            config = MEMBER_CONFIG.format(name=name, address=address, seeds=json.dumps(seeds))
            self.nodes.append(Node(folder, name, config if node_count > 1 else ""))

    def start(self, **environment):
        for node in self.nodes:
            node.spawn(**environment)
        for node in self.nodes:
            node.wait_until_ready()
        self.wait_for_replicas()

    def wait_for_replicas(self):
        def has_all_replicas():
            cluster = self.staff.get("cluster")
            return cluster["shards_ok"] == cluster["shards"]

        if len(self.nodes) > 1:
            eventually("all replicas", has_all_replicas, 120)

    def close_connections(self):
        while self.connections:
            self.connections.pop().close()

    def stop(self):
        self.close_connections()
        for node in self.nodes:
            node.kill()

    @property
    def staff(self):
        return self.nodes[0].staff

    @property
    def app_node(self):
        return self.nodes[1 % len(self.nodes)]

    def keep(self, connection):
        """Closes the connection at the end of the test."""
        self.connections.append(connection)
        return connection

    def put(self, path, **spec):
        """Stores a resource, and waits until all nodes have it."""
        stored = self.staff.put(path, **spec)
        for node in self.nodes[1:]:
            eventually(path, lambda n=node: n.staff.request("GET", path).json().get("revision") == stored["revision"])
        return stored

    def role(self, name=None, **spec):
        """Creates an end-user role, and its authorizer. Tests with a role of their own share the authorizer `trial`."""
        authorizer, name = name or "trial", name or unique("role")
        self.put(f"roles/{name}", **{"end_user": True, "rights": RIGHTS} | spec)
        self.put(f"authorizers/{authorizer}", **self.issuer.authorizer(name))
        for node in self.nodes:
            probe = Api(node, self.issuer.token(unique("probe"), name))
            eventually("the authorizer", lambda api=probe: api.status("GET", "me") == 200)
        return name

    def user(self, *roles, name=None, **token):
        """Creates a user in the catalog, and returns an API token."""
        name = name or unique("user")
        self.put(f"users/{name}", roles=roles)
        return self.put(f"tokens/{name}", user=name, **token)["token"]

    def customer(self, name="customer", subject=None, role="customer", **claims):
        subject = subject or unique(name)
        return Customer(self, subject, self.issuer.token(subject, role, **claims), role)

    def device(self, owner=None, **fields):
        device = unique("pump")
        self.staff.call("PUT", f"devices/{device}", fields)
        if owner:
            self.transfer(device, owner)
        return device

    def transfer(self, device, owner):
        self.staff.call("PUT", f"devices/{device}/owner", {"customer": owner.id})

    def label(self, device):
        return self.staff.call("POST", "claim-codes", {"devices": [{"id": device}]})["items"][0]["code"]

    def connect_device(self, device):
        client = self.keep(Mqtt(self.nodes[-1], "devices", device))
        assert client.code == 0
        return client

    def connect_backend(self, node=None):
        """Connects a client that has all MQTT permissions."""
        return self.keep(Mqtt(node or self.nodes[-1], "backend", unique("backend.")))

    def certificate(self, device):
        """Returns the files of a new certificate and its key."""
        folder = self.folder / unique("certificate")
        run(self.folder, "ca", "--dir", "ca", "issue", device, "--out", folder)
        return str(folder / f"{device}.pem"), str(folder / f"{device}.key")

    def flush(self, *apps):
        """Waits until each app has all messages that its node has routed. The apps subscribe to all telemetry."""
        backend, marker = self.connect_backend(), unique("flush")
        for app in apps:
            backend.publish(telemetry(app.customer.spare), marker)
        for app in apps:
            app.receive(telemetry(app.customer.spare), marker)


class Customer(Api):
    def __init__(self, vendor, subject, token, role="customer"):
        super().__init__(vendor.app_node, token)
        self.vendor, self.id, self.token, self.role = vendor, subject, token, role

    @cached_property
    def spare(self):
        """A further device. Its messages prove that earlier ones were withheld, not delayed."""
        return self.vendor.device(self)

    def with_spare(self):
        assert self.spare
        return self

    def devices(self):
        return {device["id"] for device in self.items("devices")}

    def try_claim(self, device, code):
        return self.status("POST", f"devices/{device}/claim", {"code": code})

    def claim(self, device, code):
        return self.call("POST", f"devices/{device}/claim", {"code": code})

    def release(self, device):
        self.call("DELETE", f"devices/{device}/owner")

    def invite(self, device, access):
        return self.call("POST", f"devices/{device}/invitations", {"access": access})["code"]

    def share(self, device, guest, access):
        guest.claim(device, self.invite(device, access))

    def connect(self, client_id="app", listener="wss", node=None, **options):
        listener, login = listener if self.role == "customer" else "trial", ("app", self.token)
        app = self.vendor.keep(Mqtt(node or self.node, listener, client_id, login, **options))
        app.customer = self
        return app

    def stream(self, node=None, **options):
        return self.vendor.keep(EventStream(node or self.node, self.token, **options))
