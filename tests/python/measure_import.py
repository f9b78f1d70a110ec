"""Measures device imports, on nodes that it starts in a temporary folder.

`csv` imports a file, and then measures the startup time with those devices after `kill -9`.
`aws` copies the devices to a second node with `umbel import aws`.
"""

import argparse
import configparser
import json
import os
import subprocess
import tempfile
import time
from contextlib import ExitStack, closing
from http.client import HTTPConnection
from pathlib import Path

STARTS = 3
TIMEOUT_SECONDS = 60
# The user's own tokens, proxies and AWS credentials must not reach the commands.
ENVIRONMENT = {"PATH": os.environ["PATH"], "UMBEL__API__REQUESTS_PER_MINUTE": "10000000"}


class Node:
    """A node with the configuration of `umbel dev`, which runs until `cleanup` kills it."""

    def __init__(self, umbel: Path, cleanup: ExitStack) -> None:
        self.umbel = umbel
        self.cleanup = cleanup
        self.folder = Path(cleanup.enter_context(tempfile.TemporaryDirectory()))
        self.start("dev", "--any-port", "--data", str(self.folder))

    def start(self, *arguments: str) -> float:
        """Returns the seconds until the node writes its ports file."""
        ports_file = self.folder / "ports.json"
        ports_file.unlink(missing_ok=True)
        log = self.folder / "log"
        command = [str(self.umbel), *arguments, "--ports-file", str(ports_file)]

        began = time.monotonic()
        with log.open("w") as output:
            self.process = subprocess.Popen(command, env=ENVIRONMENT, stdout=output, stderr=output)
        self.cleanup.callback(self.kill)
        while not ports_file.exists():
            if self.process.poll() is not None or time.monotonic() - began > TIMEOUT_SECONDS:
                raise SystemExit(f"The node did not start:\n{log.read_text()}")
            time.sleep(0.005)

        self.ports: dict[str, str] = json.loads(ports_file.read_text())
        return time.monotonic() - began

    def kill(self) -> None:
        self.process.kill()
        self.process.wait()

    def run(self, *arguments: str, **variables: str) -> float:
        """Runs a CLI command against this node, and returns its duration in seconds."""
        command = [str(self.umbel), *arguments, "--server", f"http://{self.ports['http']}", "--contexts", "contexts"]
        began = time.monotonic()
        subprocess.run(command, cwd=self.folder, env=ENVIRONMENT | variables, check=True)
        return time.monotonic() - began

    def wait_for_devices(self, expected: int) -> None:
        deadline = time.monotonic() + TIMEOUT_SECONDS
        while time.monotonic() < deadline:
            with closing(HTTPConnection(self.ports["http"], timeout=TIMEOUT_SECONDS)) as api:
                api.request("GET", "/api/v1/devices/count?q=*")
                response = json.load(api.getresponse())
            if response.get("count") == expected:
                return
            time.sleep(0.1)
        raise SystemExit(f"Expected {expected} devices, but the node reports {response}.")


def import_csv(node: Node, devices: int) -> float:
    rows = (f"d{number},pump,s{number % 50},o{number % 7},SN{number}\n" for number in range(devices))
    (node.folder / "fleet.csv").write_text("id,type,site,tags.owner,Serial\n" + "".join(rows))
    return node.run("ctl", "device", "import", "fleet.csv")


def import_aws(source: Node, destination: Node) -> float:
    credentials = configparser.ConfigParser(interpolation=None)
    credentials.read(source.folder / "aws-credentials")
    variables = {name.upper(): value for name, value in credentials["default"].items()}
    options = ["--endpoint-url", f"https://{source.ports['aws']}", "--source-ca", source.ports["ca"]]
    return destination.run("import", "aws", "--region", "us-east-1", "--ignore", "CA", *options, **variables)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("kind", choices=["csv", "aws"])
    parser.add_argument("--umbel", type=Path, default="target/release/umbel")
    parser.add_argument("--devices", type=int, default=10_000)
    arguments = parser.parse_args()
    devices = arguments.devices

    with ExitStack() as cleanup:
        node = Node(arguments.umbel.resolve(), cleanup)
        seconds = import_csv(node, devices)
        node.wait_for_devices(devices)
        print(f"CSV import of {devices} rows: {seconds:.2f} s")

        if arguments.kind == "aws":
            destination = Node(node.umbel, cleanup)
            seconds = import_aws(node, destination)
            destination.wait_for_devices(devices)
            print(f"AWS import of {devices} things: {seconds:.2f} s")
            return

        for _ in range(STARTS):
            node.kill()
            seconds = node.start("node", "--config", str(node.folder / "umbel.toml"))
            node.wait_for_devices(devices)
            print(f"Start with {devices} devices after kill -9: {seconds:.2f} s")


if __name__ == "__main__":
    main()
