"""Measures the cost of users and catalog resources: python tests/python/measure_catalog.py target/release/umbel"""

import http.client
import json
import os
import ssl
import statistics
import subprocess
import sys
import tempfile
import time

UMBEL = os.path.abspath(sys.argv[1])
RESOURCES = 10_000
STARTS = 5
PAGES = 200
CHANGES = 1_000


class Node:
    """A node started from the configuration file that `umbel dev` wrote."""

    def __init__(self, home):
        self.ports_file = f"{home}/ports.json"
        self.log = open(f"{home}/log", "w")
        self.start("dev", "--data", home, "--any-port")
        self.stop()
        self.config = f"{home}/umbel.toml"

    def start(self, *arguments):
        if os.path.exists(self.ports_file):
            os.remove(self.ports_file)
        began = time.monotonic()
        command = [UMBEL, *(arguments or ("node", "--config", self.config)), "--ports-file", self.ports_file]
        self.process = subprocess.Popen(command, stdout=self.log, stderr=self.log)
        while True:
            try:
                with open(self.ports_file) as file:
                    self.ports = json.load(file)
                return time.monotonic() - began
            except (FileNotFoundError, ValueError):
                assert self.process.poll() is None, "the node ended"
                time.sleep(0.002)

    def stop(self):
        self.process.terminate()
        self.process.wait()

    def memory(self):
        with open(f"/proc/{self.process.pid}/status") as file:
            kilobytes = next(line for line in file if line.startswith("VmRSS")).split()[1]
        return int(kilobytes) / 1024

    def http(self):
        return http.client.HTTPConnection(self.ports["http"])

    def aws(self, home):
        context = ssl.create_default_context(cafile=f"{home}/ca/ca.pem")
        context.load_cert_chain(f"{home}/devices/lamp.pem", f"{home}/devices/lamp.key")
        return http.client.HTTPSConnection("localhost", self.ports["aws"].rsplit(":", 1)[1], context=context)


def ask(connection, method, path, body=None, kind="application/json"):
    began = time.monotonic()
    connection.request(method, path, body and json.dumps(body), {"content-type": kind})
    answer = connection.getresponse()
    text = answer.read()
    assert answer.status < 300, (answer.status, text)
    return (time.monotonic() - began) * 1000


def shown(times):
    times = sorted(times)
    return f"p50 {statistics.median(times):.2f} ms, p99 {times[len(times) * 99 // 100]:.2f} ms"


def starts(node):
    """Measures the typical startup time, and the memory use shortly after startup."""
    took, used = [], []
    for _ in range(STARTS):
        took.append(node.start())
        time.sleep(1)
        used.append(node.memory())
        node.stop()
    return statistics.median(took), statistics.median(used)


def apply(node, home):
    words = ["site", "group", "user", "group", "site"]
    documents = [
        {"kind": words[n % 5], "name": f"n-{n}", "spec": {"full_name" if words[n % 5] == "user" else "description": "x" * 60}}
        for n in range(RESOURCES)
    ]
    with open(f"{home}/fleet.json", "w") as file:
        json.dump({"items": documents}, file)
    server = f"http://{node.ports['http']}"
    command = [UMBEL, "ctl", "--server", server, "--contexts", f"{home}/none", "apply", "-f", f"{home}/fleet.json"]
    began = time.monotonic()
    subprocess.run(command, check=True, stdout=subprocess.DEVNULL)
    return time.monotonic() - began


def main():
    with tempfile.TemporaryDirectory(dir=".") as home:
        home = os.path.abspath(home)
        node = Node(home)
        empty = starts(node)
        node.start()
        print(f"apply {RESOURCES} resources: {apply(node, home):.1f} s")
        connection = node.http()
        for kind, limit in (("groups", 100), ("sites", 100), ("groups", 1000), ("sites", 1000)):
            times = [ask(connection, "GET", f"/api/v1/{kind}?limit={limit}") for _ in range(PAGES)]
            print(f"a page of {limit} {kind}: {shown(times)}")
        # Compare the same shadow update with and without an audit log entry.
        aws = node.aws(home)
        shadow = "/api/v1/devices/lamp/shadows/$classic"
        with_entry, without = [], []
        for n in range(CHANGES):
            change = {"desired": {"n": n}}
            with_entry.append(ask(connection, "PATCH", shadow, change, "application/merge-patch+json"))
            without.append(ask(aws, "POST", "/things/lamp/shadow", {"state": change}))
        print(f"PATCH of a shadow: {shown(with_entry)}; the same over the AWS data plane, without an entry: {shown(without)}")
        node.stop()
        full = starts(node)
        for what, (took, used) in (("without resources", empty), (f"with {RESOURCES}", full)):
            print(f"start {what}: {took:.2f} s, {used:.0f} MiB resident")


main()
