"""The thread that sends events from the persistent queue to the broker, in order."""

import json
import logging
import random
import threading
from collections.abc import Callable, Sequence
from datetime import datetime, timezone
from urllib.parse import quote, unquote

from umbel_edge import EdgeError, Entry, Queue
from umbel_edge._json import dumps

from ._model import utc_now, wire_time
from ._transport import BrokerError, Transport
from .schemas import EventPayload

logger = logging.getLogger(__name__)

EVENTS_PATH = "/api/v1/events"
_TOPIC = "face-events/"
# The broker accepts requests of up to 3 MiB.
_BATCH_BYTES_MAX = 2 * 2**20
_BACKOFF_SECONDS_MIN = 0.05
_BACKOFF_SECONDS_MAX = 60.0
_RETRY_AFTER_SECONDS_MAX = 600.0
# Another process may put events into the same file.
_IDLE_SECONDS = 5.0


def enqueue(queue: Queue, event: EventPayload) -> None:
    """Queues an event as a raw message, because `Queue.send_event` would convert it to another format."""
    queue.publish(_TOPIC + quote(event.event_id), dumps(event.to_broker_json()))


def _event_id(entry: Entry) -> str:
    return unquote((entry.topic or entry.id).removeprefix(_TOPIC))


def batch_body(device_id: str, events: Sequence[bytes]) -> bytes:
    """Builds the request body from events that are already serialized."""
    head = json.dumps({"device_id": device_id, "timestamp": wire_time(utc_now())})
    return head[:-1].encode() + b', "events": [' + b",".join(events) + b"]}"


def refusals(answer: dict[str, object]) -> dict[str, str]:
    """Returns the reason for each event that the broker rejected permanently."""
    errors = answer.get("errors")
    listed = [error for error in errors if isinstance(error, dict)] if isinstance(errors, list) else []
    return {str(error.get("event_id")): str(error.get("error")) for error in listed}


def blames_events(error: BrokerError) -> bool:
    """Whether the events caused the error. After a wrong key or URL, or a proxy's 400, they stay queued."""
    return error.status in (413, 422) or (error.status == 400 and error.code == "INVALID_EVENT_FORMAT")


class Sender(threading.Thread):
    """Delivers events at least once: removes them only after the broker responds. The broker deduplicates by ID."""

    def __init__(self, queue: Queue, transport: Transport, report: Callable[[str, str | None, int], None]) -> None:
        """`report` receives the ID, rejection reason and size of each event that leaves the queue."""
        super().__init__(name="iot-client", daemon=True)
        self.last_error: str | None = None
        self._queue = queue
        self._transport = transport
        self._report = report
        self._wakeup = threading.Event()
        self._interrupt = threading.Event()
        self._is_finishing = False
        self._is_abandoned = False
        self._backoff = 0.0
        # Batch size. It falls to one after a request without a response, because a slow link may time out on more.
        self._window = transport.config.batch_size
        # Send events from an earlier run immediately.
        self._is_urgent = len(queue) > 0

    def wake(self) -> None:
        """Signals that an event was queued."""
        self._wakeup.set()

    def hurry(self) -> None:
        """Sends the queued events without waiting for a full batch."""
        self._is_urgent = True
        self._wakeup.set()

    def finish(self, timeout: float) -> None:
        """Tries to send the queued events for at most `timeout` seconds, then stops the thread."""
        self._is_finishing = True
        self._interrupt.set()
        self._wakeup.set()
        if threading.current_thread() is self:
            return
        try:
            self.join(timeout)
        finally:
            self._is_abandoned = True

    def run(self) -> None:
        while not self._is_abandoned:
            is_last_try = self._is_finishing
            try:
                if batch := self._next_batch():
                    self._deliver(batch)
                    self._succeeded()
                elif is_last_try:
                    return
            except Exception as error:  # noqa: BLE001 - the thread must survive any error, or delivery would stop
                pause = self._failed(error)
                if is_last_try:
                    return
                self._interrupt.wait(pause)

    def _succeeded(self) -> None:
        if self.last_error:
            logger.info("event delivery resumed")
        self.last_error, self._backoff = None, 0.0
        self._window = min(self._window * 2, self._transport.config.batch_size)

    def _failed(self, error: Exception) -> float:
        """Records a failure, and returns the backoff in seconds."""
        if str(error) != self.last_error:
            is_expected = isinstance(error, (BrokerError, EdgeError))
            logger.warning(
                "cannot deliver events, so they stay queued in %s: %s",
                self._queue.path,
                error,
                exc_info=None if is_expected else error,
            )
        self.last_error, self._is_urgent = str(error), True
        first = max(self._transport.config.retry_backoff, _BACKOFF_SECONDS_MIN)
        self._backoff = min(max(self._backoff * 2, first), _BACKOFF_SECONDS_MAX)
        asked = 0.0
        if isinstance(error, BrokerError):
            asked = min(error.retry_after, _RETRY_AFTER_SECONDS_MAX)
            self._window = 1 if error.status in (None, 408, 504) else self._window
        # Jitter keeps a site's devices from all retrying at once after an outage.
        return asked + self._backoff * random.uniform(0.5, 1)  # noqa: S311

    def _next_batch(self) -> list[Entry]:
        """Returns the next batch, or waits and returns an empty list if none is due."""
        config = self._transport.config
        self._wakeup.clear()
        is_urgent, self._is_urgent = self._is_urgent, False
        waiting = len(self._queue)
        entries = self._queue.peek(min(config.batch_size, self._window), _BATCH_BYTES_MAX)
        if not entries:
            if not self._is_finishing:
                self._wakeup.wait(_IDLE_SECONDS)
            return []
        waited = (datetime.now(timezone.utc) - entries[0].queued_at).total_seconds()
        left = config.batch_timeout_ms / 1000 - waited
        is_full = waiting >= min(config.batch_size, config.max_queue_size or config.batch_size)
        # A clock that was set back makes `waited` negative.
        if not (is_urgent or is_full or self._is_finishing or left <= 0 or waited < 0):
            self._wakeup.wait(min(left, _IDLE_SECONDS))
            return []
        if is_urgent:
            self._is_urgent = True
        return entries

    def _deliver(self, batch: list[Entry]) -> None:
        body = batch_body(self._transport.config.device_id, [entry.payload for entry in batch])
        try:
            refused = refusals(self._transport.request(EVENTS_PATH, body))
        except BrokerError as error:
            if not blames_events(error):
                raise
            if len(batch) > 1:
                self._deliver(batch[: len(batch) // 2])
                self._deliver(batch[len(batch) // 2 :])
                return
            refused = {_event_id(batch[0]): str(error)}
        for entry in batch:
            if _event_id(entry) in refused:
                self._queue.reject(entry, refused[_event_id(entry)])
        self._queue.remove(entry for entry in batch if _event_id(entry) not in refused)
        for entry in batch:
            self._report(_event_id(entry), refused.get(_event_id(entry)), len(entry.payload))
