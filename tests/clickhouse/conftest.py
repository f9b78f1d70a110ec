import itertools
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import TypeVar

import pytest
from client import Client, QueryError

T = TypeVar("T")
NUMBERS = itertools.count()


def eventually(attempt: Callable[[], T]) -> T:
    deadline = time.monotonic() + 120
    while True:
        try:
            return attempt()
        except (OSError, QueryError, AssertionError):
            if time.monotonic() > deadline:
                raise
            time.sleep(0.1)


@contextmanager
def running(*command: str | Path) -> Iterator[subprocess.Popen[bytes]]:
    with subprocess.Popen(command) as process:
        try:
            yield process
        finally:
            process.kill()


@contextmanager
def adapter(folder: Path, *options: str | Path) -> Iterator[int]:
    with running(sys.executable, Path(__file__).with_name("server.py"), folder, *options):
        yield int(eventually((folder / "url").read_text).rpartition(":")[2])


@pytest.fixture(scope="session")
def port(tmp_path_factory: pytest.TempPathFactory) -> Iterator[int]:
    with adapter(tmp_path_factory.mktemp("chdb")) as number:
        yield number


@pytest.fixture
def client(port: int) -> Client:
    client = Client(port, f"umbel_{next(NUMBERS)}")
    client.post("/fault", b"none")
    client.migrate()
    return client
