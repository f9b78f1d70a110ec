import shutil
from collections.abc import Iterator
from pathlib import Path

import pytest
from common import ROOT
from images import build_package, install_podman
from machine import BINARY, Machine, booted


@pytest.fixture(scope="session")
def stage(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """The result of the Dockerfile's build stage."""
    folder = tmp_path_factory.mktemp("stage")
    build_package(ROOT, BINARY, folder)
    return folder


@pytest.fixture(scope="module")
def workstation(tmp_path_factory: pytest.TempPathFactory, stage: Path) -> Iterator[Machine]:
    """A machine with podman, whose home directory has the deployment files."""
    with booted(tmp_path_factory.mktemp("machines") / "workstation") as machine:
        shutil.copytree(ROOT / "node/deploy", machine.home / "node/deploy")
        machine.env["STAGE"] = str(stage)
        install_podman(machine)
        yield machine
