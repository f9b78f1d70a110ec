"""Fixtures. The tests need the wheel that `bash .ci/wheel` installs, and the node binary in `UMBEL`."""

import re
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest

from support import Node, ScriptedBroker


@pytest.fixture(autouse=True)
def _own_folders(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path / "state"))
    monkeypatch.setenv("no_proxy", "*")
    monkeypatch.delenv("STATE_DIRECTORY", raising=False)


@pytest.fixture(scope="session")
def node(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Node]:
    with closing(Node(tmp_path_factory.mktemp("node"))) as node:
        yield node


@pytest.fixture(scope="session")
def token(node: Node) -> str:
    return node.token("python")


@pytest.fixture
def name(request: pytest.FixtureRequest) -> str:
    """A device or site name that is unique to this test."""
    return re.sub(r"[^a-z0-9]+", "-", request.node.name.lower())[5:][-60:].strip("-")


@pytest.fixture
def device(node: Node, name: str) -> str:
    """A registered device, at a site of the same name."""
    node.call("PUT", f"/devices/{name}", {"site": name})
    return name


@pytest.fixture
def broker() -> Iterator[ScriptedBroker]:
    with closing(ScriptedBroker()) as broker:
        yield broker
