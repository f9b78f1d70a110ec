"""A cluster that the previous release installed, while devices write through its Service.

The tests share the cluster. Each leaves it healthy, with three nodes and every acknowledged update.
"""

import os
import re
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest
from common import ROOT
from fleet import Fleet, running_fleet
from images import build_image, build_package
from kube import kubernetes
from machine import BINARY, Machine, eventually
from manual import commands
from release import UPGRADE, Release

PREVIOUS_SOURCE = Path(os.environ["UMBEL_PREVIOUS_SOURCE"]).resolve()
PREVIOUS_BINARY = Path(os.environ["UMBEL_PREVIOUS"]).resolve()
# The chart has no value `persistence`.
VALUES = """
backupSecret: umbel-backup
extraConfig: |
  [mqtt]
  max_connections = 5000
persistence: { size: 100Gi }
"""


@pytest.fixture(scope="module")
def workers(workstation: Machine, stage: Path) -> Iterator[dict[str, Machine]]:
    previous_stage = workstation.folder / "previous"
    build_package(PREVIOUS_SOURCE, PREVIOUS_BINARY, previous_stage)
    images = [build_image(workstation, PREVIOUS_SOURCE, previous_stage), build_image(workstation, ROOT, stage)]
    with kubernetes(workstation, 5, images) as machines:
        yield machines


@pytest.fixture(scope="module")
def fleet(workstation: Machine, workers: dict[str, Machine]) -> Iterator[Fleet]:  # noqa: ARG001
    release = Release(workstation)
    release.install(PREVIOUS_SOURCE / "node/deploy/helm/umbel", VALUES)

    with running_fleet(workstation, release.address()) as devices:
        devices.wait_until_served()
        yield devices


@pytest.fixture(scope="module")
def release(workstation: Machine, fleet: Fleet) -> Release:
    """The release after its upgrade. Only here can the tests compare it with the previous one."""
    release = Release(workstation)
    release.wait_until_healthy()
    memory_limit = release.memory_limit()

    # The check of the new chart also works in the previous image.
    release.assert_rejected(f"{UPGRADE} --set image.tag={version(PREVIOUS_BINARY)},shards=32", "cannot change to 32")

    assert "ignores these unknown values: persistence" in release.run(UPGRADE)
    release.wait_until_healthy()
    assert release.versions() == {version(BINARY)}
    assert release.memory_limit() == memory_limit
    fleet.assert_nothing_is_lost()
    return release


@pytest.fixture(autouse=True)
def no_update_is_lost(workstation: Machine, fleet: Fleet) -> Iterator[None]:
    yield
    Release(workstation).wait_until_healthy()
    fleet.assert_nothing_is_lost()


def version(binary: Path) -> str:
    return subprocess.check_output([binary, "--version"], text=True).split()[1]


def test_a_held_upgrade_is_rolled_back(workstation: Machine) -> None:
    """Runs first, because the fixture `release` finishes the upgrade."""
    release = Release(workstation)
    previous = version(PREVIOUS_BINARY)

    release.run(f"{UPGRADE} --set holdRelease={previous.rpartition('.')[0]}")
    release.wait_until_healthy()
    assert release.versions() == {version(BINARY)}

    release.run("helm rollback umbel")
    release.wait_until_healthy()
    assert release.versions() == {previous}


@pytest.mark.parametrize(
    ("flags", "cause"),
    [
        ("--set config.mqtt.connections_max=10", "connections_max"),
        ("--set-literal 'extraConfig=[mqt]\nmax_connections = 10'", "mqt"),
        ("--set image.tag=missing --timeout 30s", "umbel-pull-image"),
        ("--set backupSecret=missing", "the Secret missing does not exist"),
    ],
    ids=["key", "section", "image", "secret"],
)
def test_an_upgrade_that_no_node_could_start_is_rejected(release: Release, flags: str, cause: str) -> None:
    release.assert_rejected(f"{UPGRADE} {flags}", cause)


def test_a_downgrade_is_rejected_after_the_upgrade_is_final(release: Release) -> None:
    release.assert_rejected(f"{UPGRADE} --set image.tag={version(PREVIOUS_BINARY)}", "cannot read its data")


def test_a_rejected_configuration_does_not_reach_a_replaced_pod(release: Release) -> None:
    release.assert_rejected(f"{UPGRADE} --set config.mqtt.connections_max=10", "connections_max")

    release.run("kubectl delete pod umbel-0")

    release.wait_until_healthy()


def test_an_unchecked_bad_configuration_spares_a_node_that_restarts(release: Release, fleet: Fleet) -> None:
    def restarts(pod: str) -> int:
        return sum(status["restartCount"] for status in release.pods()[pod]["status"].get("containerStatuses", []))

    release.run(UPGRADE)
    release.run(f"{UPGRADE} --no-hooks --set config.mqtt.connections_max=10")
    eventually(lambda: "umbel-2" in release.pods() and restarts("umbel-2") > 0)
    eventually(lambda: release.run("kubectl exec umbel-0 -- grep connections_max /etc/umbel-release/umbel.toml"))

    release.run("kubectl exec umbel-0 -- bash -c 'kill 1' || true")
    eventually(lambda: restarts("umbel-0") > 0)
    fleet.wait_until_served()

    assert "this rollback keeps the size" in release.run("helm rollback umbel 2>&1")


def test_an_upgrade_is_rejected_while_a_pod_is_down_unless_it_is_a_repair(release: Release, fleet: Fleet) -> None:
    machine = release.pods()["umbel-0"]["spec"]["nodeName"]
    release.run(f"kubectl drain {machine} --delete-emptydir-data --force")

    release.assert_rejected(f"{UPGRADE} --set image.tag=missing --timeout 30s", "umbel-pull-image")
    output = release.assert_rejected(f"{UPGRADE} --set config.log.level=warn", "umbel-0 does not respond")
    fleet.wait_until_served()

    [override] = set(re.findall(r"--set preflight.repairRevision=\d+", output))
    assert "this is a repair" in release.run(f"{UPGRADE} {override} 2>&1")
    release.assert_rejected(UPGRADE, "umbel-0 does not respond")
    release.run(f"kubectl uncordon {machine}")


def test_the_cluster_shrinks_only_after_its_nodes_are_removed(release: Release) -> None:
    release.run(UPGRADE)
    pods = release.pod_ids()
    release.run(f"{UPGRADE} --set replicas=5")
    release.wait_until_healthy(5)

    assert "shows as deployed" in release.assert_rejected("helm rollback umbel", "the cluster has 5 members")
    release.run(f"helm rollback umbel {release.deployed_revision()}")
    release.assert_rejected(f"{UPGRADE} --set replicas=3", "the cluster has 5 members")

    for size in [4, 3]:
        node = release.node_ids()[f"umbel-{size}"]
        for step in ["drain", "remove"]:
            release.run(f"kubectl exec umbel-0 -- umbel ctl node {step} {node} --wait")
        release.run(f"{UPGRADE} --set replicas={size}")
        release.run(f"kubectl delete pvc data-umbel-{size}")
        release.wait_until_healthy(size)
    assert release.pod_ids() == pods


def test_a_lost_machine_is_replaced(release: Release, fleet: Fleet, workers: dict[str, Machine]) -> None:
    machine = release.pods()["umbel-1"]["spec"]["nodeName"]
    workers[machine].switch_off()
    release.run(f"kubectl cordon {machine}")
    fleet.wait_until_served()

    release.run("kubectl delete pvc data-umbel-1 --wait=false; kubectl delete pod umbel-1 --force")

    release.wait_until_healthy()
    assert release.pods()["umbel-1"]["spec"]["nodeName"] != machine


def test_a_backup_is_restored(release: Release, fleet: Fleet) -> None:
    fleet.wait_until_served()
    with fleet.allowing_loss():
        release.run(commands("containers.md", "umbel backup --verify"))
        release.ctl("device create after-the-backup --no-certificate")

        release.enter_maintenance()
        release.run(commands("containers.md", "umbel restore"))
    release.leave_maintenance()

    assert "after-the-backup" not in release.run("kubectl exec umbel-0 -- umbel ctl device list")
