"""The Helm release `umbel`, as an operator sees it."""

import json
import re
from functools import partial
from pathlib import Path
from typing import Any

from images import REPOSITORY
from machine import Machine, eventually
from manual import commands

UPGRADE = "helm upgrade umbel node/deploy/helm/umbel --reuse-values"
# The values that the chart requires, and few shards, because all nodes share one computer.
BASE_VALUES = f"image.repository={REPOSITORY},bootstrapSecret=umbel-bootstrap,tlsSecret=umbel-tls,shards=16"


class Release:
    def __init__(self, machine: Machine) -> None:
        self.run = machine.run
        self._attempt = machine.attempt

    def install(self, chart: Path, values: str) -> None:
        """Create the Secrets as the guide does, and install a chart with these values in YAML."""
        for command in re.findall(r"^(?:umbel ca|kubectl create) .*", commands("containers.md", "helm install"), re.M):
            self.run(command)
        self.run("openssl rand -hex 16 > passphrase.txt")
        self.run("kubectl create secret generic umbel-backup --from-file=passphrase=passphrase.txt")
        self.run(f"helm install umbel {chart} --wait --set {BASE_VALUES} --values -", values)

    def get(self, resource: str) -> Any:
        return json.loads(self.run(f"kubectl get {resource} --output json"))

    def pods(self) -> dict[str, Any]:
        pods = self.get("pods --selector app.kubernetes.io/name=umbel")["items"]
        return {pod["metadata"]["name"]: pod for pod in pods}

    def pod_ids(self) -> dict[str, str]:
        return {name: pod["metadata"]["uid"] for name, pod in self.pods().items()}

    def address(self, service: str = "umbel") -> str:
        return str(self.get(f"service/{service}")["spec"]["clusterIP"])

    def nodes(self) -> list[Any]:
        return [node for node in self.ctl("node list")["items"] if node["state"] != "removed"]

    def node_ids(self) -> dict[str, int]:
        """Return the ID of each pod's node."""
        return {node["name"]: node["id"] for node in self.nodes()}

    def versions(self) -> set[str]:
        return {node["version"] for node in self.nodes()}

    def deployed_revision(self) -> int:
        history = json.loads(self.run("helm history umbel --output json"))
        [revision] = [entry["revision"] for entry in history if entry["status"] == "deployed"]
        return int(revision)

    def ctl(self, arguments: str) -> Any:
        return json.loads(self.run(f"kubectl exec umbel-0 -- umbel ctl {arguments} --output json"))

    def reported_fields(self) -> set[tuple[str, str]]:
        """Return the device ID and the name of each reported field in any shadow."""
        export = eventually(lambda: self.run("kubectl exec umbel-0 -- umbel ctl shadow export"))
        # The last line has a cursor.
        shadows = [json.loads(line) for line in export.splitlines()[:-1]]
        return {(shadow["device"], field) for shadow in shadows for field in shadow["reported"]}

    def memory_limit(self) -> int:
        """Return the bytes that the node of `umbel-0` plans with."""
        metrics = self.run(f"curl --silent --fail http://{self.pods()['umbel-0']['status']['podIP']}:9464/metrics")
        return next(
            int(line.split()[1]) for line in metrics.splitlines() if line.startswith("umbel_memory_limit_bytes")
        )

    def wait_until_healthy(self, size: int = 3) -> None:
        def check() -> None:
            self.run("kubectl rollout status statefulset/umbel --watch=false | grep complete")
            assert len(self.pods()) == size
            nodes = self.nodes()
            assert [(node["state"], node["safe_to_stop"]) for node in nodes] == [("up", True)] * size, nodes
            assert not self.ctl("shard list --trouble")["items"]

        eventually(check)

    def enter_maintenance(self) -> None:
        self.run(commands("containers.md", "maintenance={0,1,2}"))
        for n in range(3):
            eventually(partial(self.run, f"kubectl logs umbel-{n} | grep 'maintenance mode'"))

    def leave_maintenance(self) -> None:
        self.run(commands("containers.md", "maintenance=[]"))
        self.wait_until_healthy()

    def assert_rejected(self, command: str, cause: str) -> str:
        """Check that a Helm command fails, names the cause and changes nothing. Returns its output."""

        def state() -> tuple[Any, ...]:
            return self.get("statefulset/umbel")["spec"], self.get("configmap/umbel")["data"], self.pod_ids()

        before = state()
        result = self._attempt(command)
        output = result.stdout + result.stderr
        print(command, output, sep="\n")

        assert result.returncode != 0
        assert cause in output
        assert state() == before
        return output
