"""The persistent queue, which keeps outgoing data until the server acknowledges it."""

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
    """The capacity of a queue, and its overflow policy."""

    max_bytes: int = 64 * 2**20
    max_items: int | None = None
    max_age: timedelta | None = timedelta(days=180)
    overflow: Literal["drop_oldest", "refuse_new"] = "drop_oldest"


@dataclasses.dataclass(frozen=True, kw_only=True)
class QueueStats:
    """The current size of a queue, and counters since its file was created."""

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
    """An entry that the server rejected permanently, with the reason."""

    entry: Entry
    reason: str


class Outbox(abc.ABC):
    """Methods that queue outgoing data. An entry is on disk when the call returns. Entries are delivered in order."""

    def send_event(self, event: Mapping[str, object]) -> str:
        """Queues an event and returns its ID. The server deduplicates events by ID.

        The optional fields are `id`, `kind`, `at`, `ended_at`, `person`, `confidence`, `data` and `attachments`. Other
        fields become part of `data`. `id` and `at` are generated if they are missing.
        """
        return self.send_events([event])[0]

    def send_events(self, events: Iterable[Mapping[str, object]]) -> list[str]:
        """Queues several events atomically, with one disk sync."""
        return self._push([Item.event(dumps(event)) for event in events])

    def send_telemetry(self, values: Mapping[str, object]) -> None:
        """Queues telemetry. Each number becomes a metric. The field `timestamp` defaults to the current time."""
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
    """A queue without a client. Several threads and processes can use the same file.

    The client that runs on `FOLDER` delivers the entries of `FOLDER/data/pending_events.db`.
    """

    def __init__(self, path: str | os.PathLike[str], limits: Limits | None = None) -> None:
        """Opens or creates the file. `limits` replaces the limits that are stored in the file."""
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
        """The limits that are stored in the queue's file."""
        return Limits(**self._native.limits())

    @limits.setter
    def limits(self, limits: Limits) -> None:
        self._native.set_limits(limits)

    def stats(self) -> QueueStats:
        """Returns the queue's size and counters."""
        stats = json.loads(self._native.stats())
        return QueueStats(**{field.name: stats[field.name] for field in dataclasses.fields(QueueStats)})

    def peek(self, count: int = 100, max_bytes: int = 2**20) -> list[Entry]:
        """Returns the oldest entries without removing them. Includes the first even if it exceeds `max_bytes`."""
        return self._native.peek(count, max_bytes)

    def remove(self, entries: Iterable[Entry]) -> None:
        """Removes delivered entries. A `Client` does this automatically."""
        self._native.remove(list(entries))

    def reject(self, entry: Entry, reason: str) -> None:
        """Moves an entry to the dead letters."""
        self._native.reject(entry, reason)

    def dead_letters(self) -> list[DeadLetter]:
        """Returns the entries that the server rejected."""
        return [DeadLetter(entry, reason) for entry, reason in self._native.dead_letters()]

    def retry_dead_letters(self) -> int:
        """Queues all dead letters again, and returns their number."""
        return self._native.retry_dead_letters()

    def clear_dead_letters(self) -> int:
        """Deletes all dead letters, and returns their number."""
        return self._native.clear_dead_letters()

    def _push(self, items: list[Item]) -> list[str]:
        return self._native.push(items)
