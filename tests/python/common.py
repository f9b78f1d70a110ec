"""Command-line arguments and wait helpers that all client scripts share."""

import argparse
import threading
import time
from collections.abc import Callable
from typing import Any

PATIENCE = 30


def arguments():
    parser = argparse.ArgumentParser()
    for name in ("host", "port", "mqtt", "mqtts", "ws", "aws", "ca", "cert", "key", "thing", "version", "token", "viewer", "doors"):
        parser.add_argument(f"--{name}")
    return parser.parse_args()


def eventually(what: str, look: Callable[[], Any], patience: float = PATIENCE) -> Any:
    """Polls `look` until it returns a result."""
    deadline = time.monotonic() + patience
    while not (found := look()):
        assert time.monotonic() < deadline, f"did not happen: {what}"
        time.sleep(0.05)
    return found


class Inbox:
    """Collects what callbacks deliver; `take` waits for the next, in order."""

    def __init__(self):
        self._items = []
        self._there = threading.Condition()

    def put(self, item):
        with self._there:
            self._items.append(item)
            self._there.notify_all()

    def take(self, why, wanted=lambda item: True):
        with self._there:
            found = self._there.wait_for(lambda: any(map(wanted, self._items)), PATIENCE)
            assert found, f"did not come: {why}; there: {self._items}"
            item = next(filter(wanted, self._items))
            self._items.remove(item)
            return item

    def empty(self):
        with self._there:
            return not self._items
