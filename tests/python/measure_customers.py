"""Measures what customers cost on one node.

For each number of customers, it starts a node with twice as many devices. It measures listing a customer's devices
over HTTPS, and connecting with a JWT over WebSocket, each for distinct customers. On the last node it then holds the
live apps, and changes one shadow of each.
"""

import argparse
import asyncio
import json
import random
import resource
import ssl
import statistics
import subprocess
import tempfile
import time
from asyncio import sslproto
from collections.abc import Awaitable, Callable, Iterable
from contextlib import ExitStack
from pathlib import Path
from typing import Any

from jwt_issuer import Issuer
from measure_pool import anonymous_kib, packet
from measure_recovery import CONNACK, CONNECT, SETTLE_SECONDS, SUBACK, SUBSCRIBE, TIMEOUT_SECONDS, string

ROLE = "customer"
RIGHTS = [{"kinds": ["devices"], "verbs": ["read"]}, {"kinds": ["shadows"], "verbs": ["read", "write"]}]
FILTERS = ["umbel/devices/+/telemetry", "$aws/things/+/shadow/update/accepted", "$aws/events/presence/+/+"]
KINDS = ["pump", "meter"]
CONCURRENCY = 48
CONFIG = """
node.data_dir = "data"
http.bind = "127.0.0.1:0"
api = { bind = "127.0.0.1:0", requests_per_minute = 10_000_000 }
tls = { ca = "ca/ca.pem", certificate = "ca/server.pem", key = "ca/server.key" }

[[listener]]
name = "apps"
kind = "wss"
bind = "127.0.0.1:0"
identity = "authorizer"
authorizer = "customer"
"""


class Node:
    def __init__(self, umbel: Path, cleanup: ExitStack) -> None:
        self.umbel = umbel
        self.folder = folder = Path(cleanup.enter_context(tempfile.TemporaryDirectory()))
        for arguments in (["init"], ["server", "127.0.0.1"]):
            subprocess.run([umbel, "ca", "--dir", "ca", *arguments], cwd=folder, check=True, capture_output=True)
        (folder / "umbel.toml").write_text(CONFIG)
        self.tls = ssl.create_default_context(cafile=folder / "ca/ca.pem")

        command = [str(umbel), "node", "--config", "umbel.toml", "--ports-file", "ports.json"]
        with (folder / "log").open("w") as log:
            self.process = subprocess.Popen(command, cwd=folder, env={}, stdout=log, stderr=log)
        cleanup.enter_context(self.process)
        cleanup.callback(self.process.kill)

        deadline = time.monotonic() + TIMEOUT_SECONDS
        while not (folder / "ports.json").exists():
            if self.process.poll() is not None or time.monotonic() > deadline:
                raise SystemExit(f"The node did not start:\n{(folder / 'log').read_text()}")
            time.sleep(0.05)
        self.ports: dict[str, str] = json.loads((folder / "ports.json").read_text())
        self.staff_token = (folder / "data/local-admin-token").read_text().strip()

    def import_devices(self, ids: Iterable[str]) -> None:
        (self.folder / "fleet.csv").write_text("\n".join(["id", *ids]))
        server = ["--server", f"http://{self.ports['http']}", "--contexts", "contexts"]
        command = [str(self.umbel), "ctl", "device", "import", "fleet.csv", *server]
        subprocess.run(command, cwd=self.folder, env={}, check=True, stdout=subprocess.DEVNULL)

    def cpu_seconds(self) -> float:
        return time.clock_gettime((~self.process.pid << 3) | 2)

    def memory_kib(self) -> int:
        return anonymous_kib(self.process.pid)


class Connection:
    """Speaks just enough HTTP, WebSocket and MQTT, so that Python is not the bottleneck."""

    def __init__(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter, host: str) -> None:
        self.reader, self.writer, self.host = reader, writer, host

    @classmethod
    async def open(cls, node: Node, listener: str) -> "Connection":
        address = node.ports[listener]
        host, port = address.split(":")
        streams = await asyncio.open_connection(host, int(port), ssl=None if listener == "http" else node.tls)
        return cls(*streams, address)

    def send_request(self, method: str, path: str, token: str, body: object = None) -> None:
        content = "" if body is None else json.dumps(body)
        head = f"{method} /api/v1/{path} HTTP/1.1\r\nHost: {self.host}\r\nAuthorization: Bearer {token}\r\n"
        self.writer.write(
            f"{head}Content-Type: application/json\r\nContent-Length: {len(content)}\r\n\r\n{content}".encode()
        )

    async def read_head(self) -> bytes:
        head = (await self.reader.readuntil(b"\r\n\r\n")).lower()
        assert int(head[9:12]) < 300, head + await self.reader.read(1000)
        return head

    async def read_response(self) -> Any:
        head = await self.read_head()
        length = int(head.partition(b"content-length:")[2].split()[0])
        return json.loads(await self.reader.readexactly(length))

    async def request(self, method: str, path: str, token: str, body: object = None) -> Any:
        self.send_request(method, path, token, body)
        return await self.read_response()

    async def upgrade(self) -> None:
        self.writer.write(
            f"GET /mqtt HTTP/1.1\r\nHost: {self.host}\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n"
            "Sec-WebSocket-Version: 13\r\nSec-WebSocket-Protocol: mqtt\r\n"
            "Sec-WebSocket-Key: AAAAAAAAAAAAAAAAAAAAAA==\r\n\r\n".encode()
        )
        await self.read_head()

    async def exchange(self, header: int, body: bytes, expected: bytes) -> None:
        """Sends an MQTT packet in one frame. A mask of zeros leaves its bytes unchanged."""
        data = packet(header, body)
        length = bytes([128 | len(data)]) if len(data) < 126 else b"\xfe" + len(data).to_bytes(2)
        self.writer.write(b"\x82" + length + bytes(4) + data)
        _, size = await self.reader.readexactly(2)
        response = await self.reader.readexactly(size)
        assert response == expected, response

    def close(self) -> None:
        self.writer.transport.abort()


async def for_each(numbers: Iterable[int], action: Callable[[int], Awaitable[None]]) -> None:
    remaining = iter(numbers)

    async def work() -> None:
        for number in remaining:
            async with asyncio.timeout(TIMEOUT_SECONDS):
                await action(number)

    await asyncio.gather(*(work() for _ in range(CONCURRENCY)))


async def send_as_staff(node: Node, requests: Iterable[list[tuple[str, str, object]]]) -> None:
    """Pipelines the requests of each list on one connection, where they run in order."""
    remaining = iter(requests)

    async def work() -> None:
        api = await Connection.open(node, "http")
        for batch in remaining:
            for method, path, body in batch:
                api.send_request(method, path, node.staff_token, body)
            async with asyncio.timeout(TIMEOUT_SECONDS):
                for _ in batch:
                    await api.read_response()
        api.close()

    await asyncio.gather(*(work() for _ in range(CONCURRENCY)))


class Benchmark:
    def __init__(self, node: Node, issuer: Issuer, customers: int, settle_seconds: float) -> None:
        self.node, self.issuer, self.customers, self.settle_seconds = node, issuer, customers, settle_seconds

    async def populate(self) -> None:
        role = ("PUT", f"roles/{ROLE}", {"spec": {"end_user": True, "rights": RIGHTS}})
        await send_as_staff(self.node, [[role, ("PUT", f"authorizers/{ROLE}", {"spec": self.issuer.authorizer(ROLE)})]])

        def transfers(number: int) -> list[tuple[str, str, object]]:
            return [("PUT", f"devices/{kind}-{number}/owner", {"customer": f"customer-{number}"}) for kind in KINDS]

        self.node.import_devices(f"{kind}-{number}" for kind in KINDS for number in range(self.customers))
        await send_as_staff(self.node, map(transfers, range(self.customers)))
        await asyncio.sleep(self.settle_seconds)

    def tokens(self, numbers: Iterable[int]) -> dict[int, str]:
        return {number: self.issuer.token(f"customer-{number}", ROLE) for number in numbers}

    async def connect(self, token: str) -> Connection:
        app = await Connection.open(self.node, "apps")
        await app.upgrade()
        login = string("app") + string("app") + string(token)
        await app.exchange(CONNECT, string("MQTT") + bytes([4, 0xC2, 0, 0]) + login, bytes([CONNACK, 2, 0, 0]))
        return app

    async def subscribe(self, token: str) -> Connection:
        app = await self.connect(token)
        filters = b"".join(string(topic) + b"\0" for topic in FILTERS)
        await app.exchange(SUBSCRIBE, b"\0\1" + filters, bytes([SUBACK, 2 + len(FILTERS), 0, 1]) + bytes(len(FILTERS)))
        return app

    async def open_stream(self, token: str) -> Connection:
        app = await Connection.open(self.node, "api")
        app.send_request("GET", "events", token)
        await app.read_head()
        return app

    async def cost(self, label: str, numbers: list[int], action: Callable[[str], Awaitable[None]]) -> None:
        """Runs one action at a time. The first one is not measured, because it downloads the issuer's key."""
        first, *tokens = self.tokens(numbers).values()
        await action(first)

        latencies = []
        cpu_before = self.node.cpu_seconds()
        for token in tokens:
            began = time.perf_counter()
            async with asyncio.timeout(TIMEOUT_SECONDS):
                await action(token)
            latencies.append((time.perf_counter() - began) * 1000)
        cpu = (self.node.cpu_seconds() - cpu_before) / len(tokens)

        percentiles = statistics.quantiles(latencies, n=100, method="inclusive")
        print(f"  {label}: {cpu * 1e6:.0f} µs of CPU, median {percentiles[49]:.2f} ms, p99 {percentiles[98]:.2f} ms")

    async def measure_requests(self, samples: int) -> None:
        api = await Connection.open(self.node, "api")

        async def list_devices(token: str) -> None:
            assert len((await api.request("GET", "devices", token))["items"]) == 2

        async def connect(token: str) -> None:
            (await self.connect(token)).close()

        # The node keeps the devices of a recent customer, so no customer appears twice.
        numbers = random.sample(range(self.customers), min(2 * samples, self.customers))
        await self.cost("list devices", numbers[::2], list_devices)
        api.close()
        await self.cost("connect, with TLS and WebSocket handshakes", numbers[1::2], connect)

    async def hold_apps(self, count: int, transport: str, idle_seconds: float) -> None:
        node, tokens = self.node, self.tokens(range(count))
        apps: dict[int, Connection] = {}

        async def open_app(number: int) -> None:
            apps[number] = await (self.subscribe if transport == "websocket" else self.open_stream)(tokens[number])

        memory_before, cpu_before, began = node.memory_kib(), node.cpu_seconds(), time.monotonic()
        await for_each(tokens, open_app)
        cpu = (node.cpu_seconds() - cpu_before) / count
        print(f"  open {count:,} apps ({transport}): {time.monotonic() - began:.1f} s, {cpu * 1e6:.0f} µs of CPU each")

        cpu_before = node.cpu_seconds()
        await asyncio.sleep(idle_seconds)
        load, memory = (node.cpu_seconds() - cpu_before) / idle_seconds, node.memory_kib()
        growth = (memory - memory_before) / count
        print(f"  idle: {load:.1%} of a core, {memory >> 10} MiB, {growth:.1f} KiB more for each app")

        shadow = f"shadows/{'$classic' if transport == 'websocket' else 'main'}"
        change = {"desired": {"setpoint": 21}}
        cpu_before, began = node.cpu_seconds(), time.monotonic()
        await send_as_staff(node, ([("PATCH", f"devices/pump-{number}/{shadow}", change)] for number in apps))

        async def receive(number: int) -> None:
            device = f"/pump-{number}/" if transport == "websocket" else f'"pump-{number}"'
            earlier = await apps[number].reader.readuntil(device.encode())
            assert earlier.count(b"pump-") == 1, earlier

        await for_each(apps, receive)
        cpu = (node.cpu_seconds() - cpu_before) / count
        print(f"  an update reached each app: {time.monotonic() - began:.1f} s, {cpu * 1e6:.0f} µs of CPU each")
        for app in apps.values():
            app.close()


async def measure(node: Node, issuer: Issuer, customers: int, apps: int, arguments: argparse.Namespace) -> None:
    benchmark = Benchmark(node, issuer, customers, arguments.settle)
    began = time.monotonic()
    await benchmark.populate()
    seconds = time.monotonic() - began
    print(
        f"{customers:,} customers, {2 * customers:,} devices: {node.memory_kib() >> 10} MiB, set up in {seconds:.0f} s"
    )

    await benchmark.measure_requests(arguments.samples)
    if apps:
        await benchmark.hold_apps(apps, arguments.transport, arguments.idle)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--umbel", type=Path, default="target/release/umbel")
    parser.add_argument("--customers", type=int, nargs="+", default=[10_000, 100_000])
    parser.add_argument("--samples", type=int, default=2_000, help="customers who list, and as many who connect")
    parser.add_argument("--apps", type=int, default=10_000)
    parser.add_argument("--transport", choices=["websocket", "events"], default="websocket")
    parser.add_argument("--settle", type=float, default=SETTLE_SECONDS, help="seconds to wait after the setup")
    parser.add_argument("--idle", type=float, default=30, help="seconds for which the apps are idle")
    arguments = parser.parse_args()
    if arguments.apps > arguments.customers[-1]:
        parser.error("--apps exceeds the last number of --customers")

    _, files_max = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (files_max, files_max))
    # By default, asyncio allocates 256 KiB for each TLS connection.
    sslproto.SSLProtocol.max_size = 4096
    issuer = Issuer()
    for position, customers in enumerate(arguments.customers, 1):
        apps = arguments.apps if position == len(arguments.customers) else 0
        with ExitStack() as cleanup:
            asyncio.run(measure(Node(arguments.umbel.resolve(), cleanup), issuer, customers, apps, arguments))


if __name__ == "__main__":
    main()
