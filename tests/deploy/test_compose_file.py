"""The compose file and the files that it mounts. `real` runs them on podman."""

import json
import os
import re
import subprocess
from pathlib import Path
from typing import Any

import pytest

ROOT = Path(__file__).resolve().parents[2]
FOLDER = ROOT / "node/deploy/compose"
COMPOSE = ROOT / "target/helm/bin/docker-compose"
pytestmark = pytest.mark.skipif(not COMPOSE.exists(), reason="needs Docker Compose from .ci/setup")


@pytest.fixture(scope="module")
def services() -> Any:
    secrets = dict.fromkeys(["BOOTSTRAP_SECRET", "GRAFANA_PASSWORD"], "secret")
    project = subprocess.check_output([COMPOSE, "config", "--format", "json"], cwd=FOLDER, env=secrets)
    return json.loads(project)["services"]


def mounts(service: Any) -> dict[str, str]:
    return {volume["target"]: volume["source"] for volume in service["volumes"] if volume["type"] == "bind"}


def test_each_mounted_file_exists(services: Any) -> None:
    files = [file for service in services.values() for file in mounts(service).values()]

    assert files
    assert [file for file in files if not Path(file).exists()] == []


def test_haproxy_accepts_its_files_and_knows_the_address_of_each_node(services: Any) -> None:
    haproxy = services["haproxy"]
    for n in [1, 2, 3]:
        address = services[f"umbel-{n}"]["networks"]["default"]["ipv4_address"]
        assert haproxy["environment"][f"UMBEL_NODE_{n}"] == address

    command = [mounts(haproxy).get(word, word) for word in haproxy["command"]]
    subprocess.run([*command, "-c"], env=os.environ | haproxy["environment"], check=True)


def test_prometheus_accepts_its_configuration() -> None:
    subprocess.run(["promtool", "check", "config", "--syntax-only", FOLDER / "prometheus.yml"], check=True)


def test_a_node_accepts_its_configuration_and_the_generated_certificates(services: Any, tmp_path: Path) -> None:
    umbel = Path(os.environ["UMBEL"]).resolve()
    certificates = services["certificates"]
    path = {"PATH": f"{umbel.parent}:{os.environ['PATH']}"}
    subprocess.run(certificates["entrypoint"] + certificates["command"], cwd=tmp_path, env=path, check=True)
    (tmp_path / "bootstrap").write_text("0" * 32)

    config = re.sub("/etc/umbel/tls|/run/secrets|/var/lib/umbel", str(tmp_path), (FOLDER / "umbel.toml").read_text())
    (tmp_path / "umbel.toml").write_text(config)
    # `config check` would also open the ports, which other tests may use.
    subprocess.run([umbel, "config", "show", "--config", tmp_path / "umbel.toml"], check=True)
