"""The Helm release `umbel`, as an operator sees it."""

import json
from typing import Any

from machine import Machine, eventually

UPGRADE = "helm upgrade umbel node/deploy/helm/umbel --reuse-values"


class Release:
    def __init__(self, machine: Machine) -> None:
        self.run = machine.run
        self._attempt = machine.attempt

    def get(self, resource: str) -> Any:
        return json.loads(self.run(f"kubectl get {resource} --output json"))

    def pods(self) -> dict[str, Any]:
        pods = self.get("pods --selector app.kubernetes.io/name=umbel")["items"]
        return {pod["metadata"]["name"]: pod for pod in pods}

    def pod_ids(self) -> dict[str, str]:
        return {name: pod["metadata"]["uid"] for name, pod in self.pods().items()}

    def revision(self) -> int:
        """Return the latest revision, even if it has failed."""
        return int(json.loads(self.run("helm history umbel --output json"))[-1]["revision"])

    def ctl(self, arguments: str) -> Any:
        return json.loads(self.run(f"kubectl exec umbel-0 -- umbel ctl {arguments} --output json"))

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
            nodes = [node for node in self.ctl("node list")["items"] if node["state"] != "removed"]
            assert [(node["state"], node["safe_to_stop"]) for node in nodes] == [("up", True)] * size, nodes
            assert not self.ctl("shard list --trouble")["items"]

        eventually(check)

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
