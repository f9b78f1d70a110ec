"""The queue on disk, in which everything waits until the server has it."""

import abc
import dataclasses
import json
import os
from collections.abc import Iterable, Mapping
from datetime import timedelta
from pathlib import Path
from typing import Literal

from . import _log, _native
from ._json import dumps
from ._native import Entry, Item


@dataclasses.dataclass(frozen=True, kw_only=True)
class Limits:
    """How much a queue holds, and what gives way when it is full."""

    max_bytes: int = 64 * 2**20
    max_items: int | None = None
    max_age: timedelta | None = timedelta(days=180)
    overflow: Literal["drop_oldest", "refuse_new"] = "drop_oldest"


@dataclasses.dataclass(frozen=True, kw_only=True)
class QueueStats:
    """What waits, and what became of all that was ever queued in this file."""

    items: int
    bytes: int
    oldest_age_seconds: float | None
    delivered: int
    dead_letters: int
    rejected: int
    dropped_full: int
    dropped_old: int
    dropped_damaged: int
    refused: int
    repairs: int
    is_disk_full: bool


@dataclasses.dataclass(frozen=True)
class DeadLetter:
    """What the server will not take, and why."""

    entry: Entry
    reason: str


class Outbox(abc.ABC):
    """What a device can send. Each is on disk when the call returns, and is delivered in this order."""

    def send_event(self, event: Mapping[str, object]) -> str:
        """Queues an event and gives its id. The server stores an id once, however often it comes.

        It has any of `id`, `kind`, `at`, `ended_at`, `person`, `confidence`, `data` and `attachments`; other members
        become part of `data`. `id` and `at` are added if they are missing.
        """
        return self.send_events([event])[0]

    def send_events(self, events: Iterable[Mapping[str, object]]) -> list[str]:
        """Queues all or none, with one flush of the disk."""
        return self._push([Item.event(dumps(event)) for event in events])

    def send_telemetry(self, values: Mapping[str, object]) -> None:
        """Queues measurements: each number becomes a metric, of now unless there is a `timestamp`."""
        self._push([Item.telemetry(dumps(values))])

    def report(self, reported: Mapping[str, object], *, shadow: str | None = None) -> None:
        """Queues a change of `reported` in the classic shadow, or in a named one."""
        self._push([Item.report(shadow, dumps(reported))])

    def publish(self, topic: str, payload: bytes | str) -> None:
        """Queues an MQTT message."""
        self._push([Item.message(topic, payload.encode() if isinstance(payload, str) else bytes(memoryview(payload)))])

    @abc.abstractmethod
    def _push(self, items: list[Item]) -> list[str]: ...


class Queue(Outbox):
    """A queue by itself, for any number of threads and processes.

    What is put into `FOLDER/data/pending_events.db` is delivered by the client that runs on that folder.
    """

    def __init__(self, path: str | os.PathLike[str], limits: Limits | None = None) -> None:
        """Opens or creates the file. `limits` are kept in it, and stay as they are if none are given."""
        _log.forward()
        self.path = Path(path).absolute()
        self._native = _native.Queue(self.path)
        if limits is not None:
            self.limits = limits

    @classmethod
    def _of(cls, path: Path, native: _native.Queue) -> "Queue":
        queue = cls.__new__(cls)
        queue.path, queue._native = path, native
        return queue

    def __len__(self) -> int:
        return self.stats().items

    @property
    def limits(self) -> Limits:
        """Its bounds."""
        return Limits(**self._native.limits())

    @limits.setter
    def limits(self, limits: Limits) -> None:
        self._native.set_limits(limits)

    def stats(self) -> QueueStats:
        """Its counters."""
        stats = json.loads(self._native.stats())
        return QueueStats(**{field.name: stats[field.name] for field in dataclasses.fields(QueueStats)})

    def peek(self, count: int = 100, max_bytes: int = 2**20) -> list[Entry]:
        """The oldest entries, which stay until they are removed or rejected. The first comes whatever its size."""
        return self._native.peek(count, max_bytes)

    def remove(self, entries: Iterable[Entry]) -> None:
        """Takes out what was delivered. A client does this by itself."""
        self._native.remove(list(entries))

    def reject(self, entry: Entry, reason: str) -> None:
        """Makes an entry a dead letter."""
        self._native.reject(entry, reason)

    def dead_letters(self) -> list[DeadLetter]:
        """What the server refused."""
        return [DeadLetter(entry, reason) for entry, reason in self._native.dead_letters()]

    def retry_dead_letters(self) -> int:
        """Queues them again, and says how many."""
        return self._native.retry_dead_letters()

    def clear_dead_letters(self) -> int:
        """Deletes them, and says how many."""
        return self._native.clear_dead_letters()

    def _push(self, items: list[Item]) -> list[str]:
        return self._native.push(items)
