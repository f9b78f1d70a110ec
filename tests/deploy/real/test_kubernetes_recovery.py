"""The manual's procedures after a loss of quorum, in an IPv6 cluster. Each test continues with the same cluster."""

import re
from collections.abc import Iterable, Iterator
from pathlib import Path

import pytest
from common import ROOT
from fleet import Fleet, running_fleet
from images import build_image
from kube import IPV6, kubernetes
from machine import Machine, eventually
from manual import commands
from release import UPGRADE, Release

VALUES = """
ipv6: true
onePodPerMachine: false
backupSecret: umbel-backup
backup: { folder: /tmp, every: 10s }
"""


@pytest.fixture(scope="module")
def release(workstation: Machine, stage: Path) -> Iterator[Release]:
    with kubernetes(workstation, 3, [build_image(workstation, ROOT, stage)], IPV6):
        release = Release(workstation)
        release.install(ROOT / "node/deploy/helm/umbel", VALUES)
        yield release


@pytest.fixture(scope="module")
def fleet(workstation: Machine, release: Release) -> Iterator[Fleet]:
    with running_fleet(workstation, release.address()) as devices:
        devices.wait_until_served()
        yield devices


def lose_volumes(release: Release, fleet: Fleet, pods: list[str]) -> None:
    # Lets the surviving replicas receive the earlier updates.
    fleet.wait_until_served()
    release.wait_until_healthy(len(release.pods()))

    release.run(f"kubectl delete pvc --wait=false {' '.join(f'data-{pod}' for pod in pods)}")
    release.run(f"kubectl delete pod {' '.join(pods)}")


def test_the_cluster_is_recovered_from_one_pod(release: Release, fleet: Fleet) -> None:
    with fleet.allowing_loss():
        lose_volumes(release, fleet, ["umbel-1", "umbel-2"])
        release.enter_maintenance()
        release.run(commands("containers.md", "umbel cluster recover"))
    release.leave_maintenance()

    fleet.assert_nothing_is_lost()


def test_five_pods_are_backed_up_and_repaired_after_two_lost_volumes(release: Release, fleet: Fleet) -> None:
    def scheduled(extension: str, pods: Iterable[str]) -> set[str]:
        """Return the cluster names in the names of the scheduled backups."""
        files = "".join(release.run(f"kubectl exec {pod} -- ls /tmp") for pod in pods)
        return set(re.findall(rf"^umbel-(\w+)-.*\.{extension}$", files, re.M))

    release.run(f"{UPGRADE} --set replicas=5")
    release.wait_until_healthy(5)
    ids = release.node_ids()
    eventually(lambda: len(scheduled("backup", ids)) > 0)
    names = scheduled("backup", ids)

    replicas = release.ctl("shard list")["items"][0]["planned"]
    lost = [pod for pod in ids if pod != "umbel-0" and ids[pod] in replicas][:2]
    repair = commands("containers.md", "cluster repair").replace("2,4", ",".join(str(ids[pod]) for pod in lost))
    with fleet.allowing_loss():
        lose_volumes(release, fleet, lost)
        eventually(lambda: len(scheduled("partial", ids.keys() - lost)) > 0)
        release.run(repair)

    release.wait_until_healthy(5)
    fleet.assert_nothing_is_lost()
    # Later backups have another name, so that retention keeps the earlier ones.
    eventually(lambda: len(scheduled("backup", ids) - names) > 0)

    restore = """kubectl exec -i umbel-0 -- env UMBEL__NODE__DATA_DIR=/tmp/restored umbel restore --in - \
        --config /etc/umbel/umbel.toml --passphrase-file /etc/umbel/passphrase < healthy.backup"""
    assert "add --partial" in release.run(f"! {restore} 2>&1")
    release.run(f"{restore} --partial")
