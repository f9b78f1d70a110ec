"""Measures revocation on three nodes, which it starts in a temporary folder.

Revokes devices with individual certificates at a steady rate, alongside many idle sessions. Reports the time from the
first request until the device is disconnected. With --restart, the meta group's leader receives the given signal during
the run and restarts, and its sessions move to the other nodes. With --list, measures the cost of that number of revoked
IDs instead.
"""

import argparse
import asyncio
import contextlib
import http.client
import json
import os
import resource
import select
import signal
import ssl
import statistics
import subprocess
import tempfile
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

Node = dict[str, Any]
Connection = tuple[asyncio.StreamReader, asyncio.StreamWriter]
PATIENCE = 120
BETWEEN_REVOCATIONS = 0.04
AT_ONCE = 100


def ask(api: http.client.HTTPConnection, method: str, path: str) -> Any:
    """Retries until the cluster is available, as an operator who revokes a stolen device would."""
    deadline = time.monotonic() + PATIENCE
    while True:
        api.request(method, f"/api/v1/{path}", "{}" if method == "POST" else None, {"Content-Type": "application/json"})
        answer = api.getresponse()
        body = json.load(answer)
        if answer.status == 200:
            return body
        assert answer.status >= 500 and time.monotonic() < deadline, body
        time.sleep(0.05)


def api_of(node: Node) -> http.client.HTTPConnection:
    return http.client.HTTPConnection(node["http"], timeout=PATIENCE)


async def connect(node: Node, client: str, tls: ssl.SSLContext | None = None) -> Connection:
    host, port = node["mqtts" if tls else "mqtt"].rsplit(":", 1)
    body = b"\x00\x04MQTT\x04\x02\x02\x58" + len(client).to_bytes(2, "big") + client.encode()
    async with asyncio.timeout(PATIENCE):
        while True:
            reader, writer = await asyncio.open_connection(host, int(port), ssl=tls)
            writer.write(bytes([0x10, len(body)]) + body)
            if await reader.read(4) == b"\x20\x02\x00\x00":
                return reader, writer
            writer.close()
            await asyncio.sleep(0.5)


async def ended(connection: Connection) -> None:
    with contextlib.suppress(OSError):
        await connection[0].read()
    connection[1].close()


class Cluster:
    """Runs `umbel dev --nodes 3` until `cleanup` stops it."""

    def __init__(self, umbel: str, cleanup: contextlib.ExitStack) -> None:
        self.umbel, self.cleanup = umbel, cleanup
        self.folder = Path(cleanup.enter_context(tempfile.TemporaryDirectory()))
        self.nodes: list[Node] = self.start("dev", "--nodes", "3", "--any-port", "--data", str(self.folder))["nodes"]
        self.leader = self.settled(self.nodes[0])["meta_leader"]

    def start(self, *arguments: str) -> Node:
        ports = self.folder / f"ports-{time.monotonic_ns()}.json"
        command = [self.umbel, *arguments, "--ports-file", str(ports)]
        log = self.cleanup.enter_context(ports.with_suffix(".log").open("w"))
        process = self.cleanup.enter_context(subprocess.Popen(command, stdout=subprocess.DEVNULL, stderr=log))
        self.cleanup.callback(process.terminate)
        while not ports.exists():
            assert process.poll() is None, f"{command} exited: {Path(log.name).read_text()}"
            time.sleep(0.05)
        return {**json.loads(ports.read_text()), "pid": process.pid}

    def settled(self, node: Node) -> Any:
        for _ in range(PATIENCE * 10):
            state = ask(api_of(node), "GET", "cluster")
            if state["shards_ok"] == state["shards"]:
                return state
            time.sleep(0.1)
        raise TimeoutError(f"shards lack copies: {state}")

    def restart(self, node: Node, how: str) -> None:
        # The node locks its data folder until its last thread has exited. Only then is the pidfd readable.
        process, exited = os.pidfd_open(node["pid"]), select.poll()
        self.cleanup.callback(os.close, process)
        exited.register(process, select.POLLIN)
        signal.pidfd_send_signal(process, signal.Signals[f"SIG{how}"])
        assert exited.poll(PATIENCE * 1000), f"node {node['node']} did not exit"
        node.update(self.start("node", "--config", node["config"]))
        self.settled(node)

    def issue(self, device: str) -> ssl.SSLContext:
        authority, out = self.folder / "ca", self.folder / "issued"
        subprocess.run(
            [self.umbel, "ca", "--dir", authority, "issue", device, "--out", out], check=True, capture_output=True
        )
        tls = ssl.create_default_context(cafile=authority / "ca.pem")
        tls.load_cert_chain(out / f"{device}.pem", out / f"{device}.key")
        return tls


async def latency(cluster: Cluster, sessions: int, devices: int, restart: str | None) -> dict[str, object]:
    leader = next(node for node in cluster.nodes if node["node"] == cluster.leader)
    staying = [node for node in cluster.nodes if not restart or node is not leader]
    turn = asyncio.Semaphore(AT_ONCE)

    async def idle(number: int, nodes: list[Node]) -> Connection:
        async with turn:
            return await connect(nodes[number % len(nodes)], f"idle-{number}")

    async def move(number: int, connection: Connection) -> Connection:
        await ended(connection)
        return await idle(number, staying)

    async def revoke(device: str, connection: Connection) -> float:
        began = time.perf_counter()
        asking = asyncio.create_task(
            asyncio.to_thread(ask, api_of(staying[0]), "POST", f"devices/{device}/certificates/revoke")
        )
        await asyncio.wait_for(ended(connection), PATIENCE)
        took = time.perf_counter() - began
        assert (await asking)["certificates"], device
        return took

    held = await asyncio.gather(*(idle(number, cluster.nodes) for number in range(sessions)))
    moving = [asyncio.create_task(move(*one)) for one in enumerate(held)]
    stolen = {}
    for number in range(devices):
        device = f"stolen-{number}"
        stolen[device] = await connect(staying[number % len(staying)], device, cluster.issue(device))
    restarting = asyncio.create_task(asyncio.to_thread(cluster.restart, leader, restart)) if restart else None
    revoking = []
    while stolen and not (restarting and restarting.done()):
        revoking.append(asyncio.create_task(revoke(*stolen.popitem())))
        await asyncio.sleep(BETWEEN_REVOCATIONS)
    if restarting:
        await restarting
        assert stolen, "the restart outlasted the revocations: take more --devices"
    took = sorted(await asyncio.gather(*revoking))
    shares = {"p50_ms": took[len(took) // 2], "p99_ms": took[len(took) * 99 // 100], "max_ms": took[-1]}
    counts = {"sessions": sessions, "moved": sum(one.done() for one in moving), "revoked": len(took)}
    return {**counts, **{name: round(seconds * 1000) for name, seconds in shares.items()}}


async def cost(cluster: Cluster, ids: int) -> dict[str, object]:
    tls = cluster.issue("good")

    async def look() -> dict[str, object]:
        took = []
        for _ in range(500):
            began = time.perf_counter()
            _, writer = await connect(cluster.nodes[0], "good", tls)
            took.append(time.perf_counter() - began)
            writer.close()
        pages = [int(Path(f"/proc/{node['pid']}/statm").read_text().split()[1]) for node in cluster.nodes]
        resident = [round(count * resource.getpagesize() / 1e6) for count in pages]
        return {"connect_p50_ms": round(statistics.median(took) * 1000, 2), "resident_mb": resident}

    def revoke(worker: int) -> None:
        api = api_of(cluster.nodes[worker % 3])
        for _ in range(worker, ids, AT_ONCE):
            ask(api, "POST", f"certificates/{os.urandom(32).hex()}/revoke")

    before = await look()
    await asyncio.gather(*(asyncio.to_thread(revoke, worker) for worker in range(AT_ONCE)))
    return {"ids": ids, "before": before, "after": await look()}


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--umbel", default="target/release/umbel")
    parser.add_argument("--devices", type=int, default=1000)
    parser.add_argument("--sessions", type=int, default=10_000)
    parser.add_argument("--restart", choices=["TERM", "KILL"])
    parser.add_argument("--list", type=int, metavar="IDS")
    asked = parser.parse_args()
    _, most = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (most, most))
    with contextlib.ExitStack() as cleanup, asyncio.Runner() as runner:
        runner.get_loop().set_default_executor(ThreadPoolExecutor(2 * AT_ONCE))
        cluster = Cluster(asked.umbel, cleanup)
        measured = (
            cost(cluster, asked.list) if asked.list else latency(cluster, asked.sessions, asked.devices, asked.restart)
        )
        print(json.dumps(runner.run(measured)), flush=True)


if __name__ == "__main__":
    main()
