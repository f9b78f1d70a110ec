"""Soaks three nodes with devices, churn, a rule, a webhook sink and a change feed follower.

Prints each node's resource use every minute. Fails if a resource does not level off, if a part of the load did nothing,
or if the sink or the feed lacks acknowledged records.
"""

import argparse
import contextlib
import http.client
import itertools
import json
import os
import shutil
import signal
import statistics
import subprocess
import sys
import threading
import time
from collections import Counter, defaultdict
from concurrent.futures import ThreadPoolExecutor
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

from measure_revocation import Cluster, Node, api_of

Sample = dict[str, float]
MIB = 1 << 20
TIMEOUT = 120
# In a shorter run, caches and logs are still filling.
LEVEL_MINUTES_MIN = 60
# The Raft log is purged at 256 MiB, in files of 32 MiB. The lamps fill it within half an hour.
LOG_MIB_MAX = 320
# These hold only live rows. The rest of `state/` is sled, whose garbage stays until the node compacts the store.
LIVE_FOLDERS = ("state/snapshots/", "state/changes/")
# The node compacts sled at this multiple of the live data plus 256 MiB. It checks that every five minutes.
SLED_AMPLIFICATION_MAX = 8
SLED_SLACK_MIB = 320
# History expires by whole days, so it cannot level off within a run.
HISTORY_MIB_PER_MINUTE_MAX = 0.5
GAUGES = {"umbel_process_open_files": "files", "umbel_process_tasks": "tasks"}
SETTINGS = {
    "AUDIT__KEEP": "5m",
    "CHANGES__KEEP": "5m",
    "CHANGES__HISTORY_ENTRIES": "3",
    "CLUSTER__SNAPSHOT_ENTRIES": "200",
    "HISTORY__MEMORY": "2MiB",
    "MQTT__SESSION_EXPIRY_MAX": "5m",
    "STORAGE__CACHE": "8MiB",
}
COMMON_SHAPE = """
connect_rate = 50.0
drain = "2m"
lag_max = "2m"
session = { will = "wills/{device}", filter = "commands/{device}", persistent = 0.5 }
"""
# The load generator counts all PUBACKs together, so reports and shadow updates need separate fleets.
SHAPES = {
    "sensor": 'devices = 500\nreports = { every = "30s" }\nflapping = { share = 0.05, every = "10s", away = "5s" }',
    "lamp": 'devices = 300\nshadow = { every = "12s", bytes = 2000 }',
    "visitor": 'devices = 20\ndesired = { via = "shadow" }',
}
RULE = "SELECT topic(3) AS device, version FROM '$aws/things/+/shadow/update/accepted'"


def request(node: Node, method: str, path: str, body: object = None) -> bytes:
    """Sends a request on a new connection. Retries temporary failures, because a busy machine causes elections."""
    deadline = time.monotonic() + TIMEOUT
    headers = {"Content-Type": "application/merge-patch+json" if method == "PATCH" else "application/json"}
    retried = False
    while True:
        try:
            with contextlib.closing(api_of(node)) as api:
                api.request(method, path, None if body is None else json.dumps(body), headers)
                response = api.getresponse()
                content = response.read()
            if response.status < 300 or (retried and method == "DELETE" and response.status == 404):
                return content
            failure = f"{method} {path}: {response.status} {content!r}"
            assert response.status in (429, 503, 504), failure
        except (OSError, http.client.HTTPException) as error:
            failure = f"{method} {path}: {error!r}"

        assert time.monotonic() < deadline, failure
        retried = True
        time.sleep(1)


class Load:
    """The parts of the load, and the records that each part caused."""

    def __init__(self, cluster: Cluster, loadtest: str, output: Path, minutes: int) -> None:
        self.nodes = cluster.nodes
        self.loadtest = loadtest
        self.output = output
        self.end = time.monotonic() + 60 * minutes
        self.stopped = threading.Event()
        self.counts: Counter[str] = Counter()
        self.received: defaultdict[str, set[object]] = defaultdict(set)

    def running(self) -> bool:
        return time.monotonic() < self.end and not self.stopped.is_set()

    def receive(self, kind: str, device: str, key: object) -> None:
        self.received[f"{kind} of {device.split('-', maxsplit=1)[0]}s"].add((device, key))

    def start_sink(self, cleanup: contextlib.ExitStack) -> None:
        receive = self.receive

        class Webhook(BaseHTTPRequestHandler):
            protocol_version = "HTTP/1.1"

            def do_POST(self) -> None:
                record = json.loads(self.rfile.read(int(self.headers["Content-Length"])))["data"]
                if record["type"] == "report":
                    receive("sink: reports", record["device"], record["id"])
                elif record["topic"].startswith("wills/"):
                    receive("sink: wills", record["topic"].removeprefix("wills/"), record["id"])
                else:
                    receive("sink: rule results", record["payload"]["device"], record["payload"]["version"])
                self.send_response_only(204)
                self.end_headers()

        server = cleanup.enter_context(ThreadingHTTPServer(("127.0.0.1", 0), Webhook))
        server.socket.listen(128)
        threading.Thread(target=server.serve_forever).start()
        cleanup.callback(server.shutdown)

        url = f"http://127.0.0.1:{server.server_port}"
        sink = {"type": "webhook", "url": url, "streams": ["telemetry"], "topics": ["wills/#"]}
        rule = {"sql": RULE, "actions": [{"type": "sink", "sink": "soak"}]}
        request(self.nodes[0], "PUT", "/api/v1/sinks/soak", {"spec": {**sink, "spool": {"size": "16MiB"}}})
        request(self.nodes[0], "PUT", "/api/v1/rules/soak", {"spec": rule})

    def simulate(self, fleet: str, seconds: int) -> None:
        """Repeats a shape until the end. The load generator fails if a device misses a desired change."""
        shape = self.output / f"{fleet}.toml"
        shape.write_text(COMMON_SHAPE + SHAPES[fleet])
        report = shape.with_suffix(".json")
        servers = ",".join(node["mqtt"] for node in self.nodes)
        options = [f"--server={servers}", f"--prefix={fleet}-", f"--duration={seconds}s", f"--json={report}"]

        while self.running():
            report.unlink(missing_ok=True)
            with (
                shape.with_suffix(".log").open("a") as log,
                subprocess.Popen([self.loadtest, "run", shape, *options], stdout=log, stderr=log) as process,
            ):
                while process.poll() is None:
                    if self.stopped.wait(1):
                        process.terminate()
            self.counts["failed runs"] += process.returncode != 0
            for name, count in json.loads(report.read_text())["counts"].items():
                self.counts[f"{fleet} {name}"] += count

    def replace_devices(self) -> None:
        """Creates and deletes devices. Each has a new ID, so that state which outlives a device accumulates."""
        nodes = itertools.cycle(self.nodes)
        while self.running():
            node = next(nodes)
            path = f"/api/v1/devices/spare-{self.counts['replaced']}"
            request(node, "PUT", path, {})
            request(node, "PATCH", f"{path}/shadows/$classic", {"desired": {"on": True}})
            request(node, "DELETE", f"{path}?shadows=true")
            self.counts["replaced"] += 1
            self.stopped.wait(1)

    def follow_feed(self) -> None:
        """Reconnects to the next node for each page."""
        cursor = "oldest"
        nodes = itertools.cycle(self.nodes)
        while not self.stopped.wait(1):
            page = json.loads(request(next(nodes), "GET", f"/api/v1/changes?limit=1000&wait=2&cursor={cursor}"))
            for change in page["items"]:
                self.receive(f"feed: {change['kind']} changes", change["device"], change.get("version", change["id"]))
            cursor = page["cursor"]

    def missing(self) -> list[str]:
        """Compares the distinct records at each destination with the acknowledged ones."""
        expected = {
            "sink: reports of sensors": self.counts["sensor acknowledged"],
            "sink: rule results of lamps": self.counts["lamp updates_accepted"],
            "sink: rule results of spares": self.counts["replaced"],
            "feed: shadow changes of lamps": self.counts["lamp updates_accepted"],
            "feed: shadow changes of visitors": 2 * self.counts["visitor followed"],
            "feed: attributes changes of spares": self.counts["replaced"],
            "feed: deleted changes of spares": self.counts["replaced"],
            # Nothing acknowledges a broken connection.
            "sink: wills of sensors": min(1, self.counts["sensor left"]),
            "feed: presence changes of sensors": min(1, self.counts["sensor left"]),
        }
        return [
            f"{name}: {len(self.received[name])} of {count} arrived" if count else f"{name}: the load caused none"
            for name, count in expected.items()
            if not 0 < count <= len(self.received[name])
        ]


def measure(node: Node) -> Sample:
    """Returns counts, and sizes in MiB. Memory excludes mapped files, which the kernel evicts on a busy machine."""
    status = dict(line.split(":", 1) for line in Path(f"/proc/{node['pid']}/status").read_text().splitlines())
    sample = {"memory": int(status["RssAnon"].split()[0]) / 1024, "threads": int(status["Threads"])}
    for line in request(node, "GET", "/metrics").decode().splitlines():
        name, _, value = line.partition(" ")
        if name in GAUGES:
            sample[GAUGES[name]] = float(value)

    home = Path(node["config"]).with_name("state")
    for folder, _, files in sorted(os.walk(home)):
        path = os.path.relpath(folder, home) + "/"
        name = next((live for live in LIVE_FOLDERS if path.startswith(live)), path.split("/")[0] + "/")
        for file in files:
            with contextlib.suppress(FileNotFoundError):
                sample[name] = sample.get(name, 0) + Path(folder, file).stat().st_blocks * 512 / MIB
    return sample


def growth(name: str, samples: list[Sample]) -> str | None:
    """Describes how a resource failed to level off, given one sample per minute."""
    values = [sample.get(name, 0) for sample in samples]
    if name == "state/":
        limit = SLED_AMPLIFICATION_MAX * samples[-1]["state/snapshots/"] + SLED_SLACK_MIB
        return f"reached {max(values):.0f} MiB, above {limit:.0f} MiB" if max(values) > limit else None
    if name == "log/":
        purged = any(later < earlier - 16 for earlier, later in itertools.pairwise(values))
        return None if purged and max(values) <= LOG_MIB_MAX else f"reached {max(values):.0f} MiB (purged: {purged})"
    if name == "history/":
        rate = (values[-1] - values[0]) / len(values)
        return f"grew by {rate:.2f} MiB per minute" if rate > HISTORY_MIB_PER_MINUTE_MAX else None

    quarter = len(values) // 4
    before = statistics.median(values[-2 * quarter : -quarter])
    after = statistics.median(values[-quarter:])
    return f"grew from {before:.1f} to {after:.1f} in {quarter} minutes" if after > before * 1.05 + 3 else None


def resource_failures(samples: list[Sample]) -> list[str]:
    failures = [f"/metrics lacks {gauge}" for gauge, name in GAUGES.items() if name not in samples[-1]]
    if len(samples) >= LEVEL_MINUTES_MIN:
        for name in samples[-1]:
            if failure := growth(name, samples):
                failures.append(f"{name} {failure}")
    return failures


def soak(load: Load, minutes: int, cleanup: contextlib.ExitStack) -> list[str]:
    load.start_sink(cleanup)
    pool = cleanup.enter_context(ThreadPoolExecutor(5))
    cleanup.callback(load.stopped.set)
    follower = pool.submit(load.follow_feed)
    writers = [pool.submit(load.simulate, fleet, 30 if fleet == "visitor" else 60 * minutes) for fleet in SHAPES]
    writers.append(pool.submit(load.replace_devices))

    samples: defaultdict[int, list[Sample]] = defaultdict(list)
    for minute in range(1, minutes + 1):
        time.sleep(max(0, load.end - 60 * (minutes - minute) - time.monotonic()))
        for node in load.nodes:
            sample = measure(node)
            samples[node["node"]].append(sample)
            figures = "  ".join(f"{name} {round(value, 1):g}" for name, value in sample.items())
            print(f"minute {minute}, node {node['node']} (sizes in MiB): {figures}", flush=True)
        for part in [follower, *writers]:
            if part.done():
                part.result()

    for writer in writers:
        writer.result()
    deadline = time.monotonic() + TIMEOUT
    while load.missing() and time.monotonic() < deadline:
        time.sleep(1)
    load.stopped.set()
    follower.result()
    print("load:", dict(+load.counts))
    print("received:", {name: len(records) for name, records in sorted(load.received.items())})

    failures = [f"node {node}: {failure}" for node in samples for failure in resource_failures(samples[node])]
    if load.counts["failed runs"]:
        failures.append(f"{load.counts['failed runs']} runs of the load generator failed: see {load.output}")
    return failures + load.missing()


def save_logs(folder: Path, output: Path) -> None:
    for log in [*folder.glob("*.log"), *folder.glob("*/*.log")]:
        shutil.copy(log, output / "-".join(log.relative_to(folder).parts))


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--umbel", default="target/release/umbel", help="umbel-loadtest must be in the same folder")
    parser.add_argument("--minutes", type=int, default=60)
    parser.add_argument("--output", type=Path, default="target/soak", help="folder for logs and load test reports")
    options = parser.parse_args()
    if options.minutes < 1:
        parser.error(f"--minutes must be at least 1, not {options.minutes}")
    if options.minutes < LEVEL_MINUTES_MIN:
        print(f"SKIPPED: the check that resources level off needs {LEVEL_MINUTES_MIN} minutes")

    options.output.mkdir(parents=True, exist_ok=True)
    os.environ.update({f"UMBEL__{key}": value for key, value in SETTINGS.items()})
    # After a KeyboardInterrupt, Popen would not wait for the nodes to exit.
    for number in (signal.SIGINT, signal.SIGTERM):
        signal.signal(number, lambda *_: sys.exit("interrupted"))
    with contextlib.ExitStack() as cleanup:
        cluster = Cluster(options.umbel, cleanup)
        cleanup.callback(save_logs, cluster.folder, options.output)
        load = Load(cluster, str(Path(options.umbel).with_name("umbel-loadtest")), options.output, options.minutes)
        failures = soak(load, options.minutes, cleanup)
    sys.exit("\n".join(f"FAILED: {failure}" for failure in failures) or None)


if __name__ == "__main__":
    main()
