"""The device's requests to the broker: events, enrollment sync and heartbeats."""

import atexit
import logging
import threading
import time
from collections.abc import Callable, Mapping
from types import TracebackType
from typing import Any
from urllib.parse import quote, urlencode

from umbel_edge import EdgeError, FileError, Limits, Queue, QueueFullError
from umbel_edge._json import dumps

from ._callbacks import notify
from ._client_config import IoTClientConfig
from ._model import utc_now, wire_time
from ._sender import EVENTS_PATH, Sender, batch_body, blames_events, enqueue, refusals
from ._transport import BrokerError, Transport
from .image_utils import Box, Frame, compress_image_for_event
from .schemas import EventPayload, SyncRequest, SyncResponse

__all__ = ["IoTClient", "IoTClientConfig"]

logger = logging.getLogger(__name__)

_HEARTBEAT_TIMEOUT_SECONDS = 10
_EXIT_TIMEOUT_SECONDS = 2.0
_POLL_SECONDS = 0.05


class IoTClient:
    """Sends events through a persistent queue, which survives outages, crashes and power loss.

    `on_event_sent(event_id)` is called when the broker has stored an event. `on_event_failed(event_id, reason)` is
    called when an event has failed permanently. The client is thread-safe.
    """

    def __init__(self, config: IoTClientConfig) -> None:
        self.config = config
        self.on_event_sent: Callable[[str], object] | None = None
        self.on_event_failed: Callable[[str, str], object] | None = None
        self.on_sync_complete: Callable[[SyncResponse], object] | None = None
        self.stats = {
            "events_queued": 0,
            "events_sent": 0,
            "events_failed": 0,
            "sync_requests": 0,
            "sync_failures": 0,
            "bytes_sent": 0,
        }
        self.last_sync_error: str | None = None
        self.config_update_available = False
        self._transport = Transport(config)
        self._lock = threading.RLock()
        self._queue: Queue | None = None
        self._sender: Sender | None = None

    def __enter__(self) -> "IoTClient":
        self.start()
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self.stop()

    @property
    def queue(self) -> Queue:
        """The queue, with its counters and the events that the broker rejected. Its file is created on first use."""
        with self._lock:
            if self._queue is None:
                config = self.config
                limits = Limits(
                    max_bytes=config.max_queue_bytes, max_items=config.max_queue_size or None, overflow="refuse_new"
                )
                try:
                    self._queue = Queue(config.queue_file(), limits)
                except FileError as error:
                    raise type(error)(f"{error}; set queue_path to store the event queue elsewhere") from None
            return self._queue

    def start(self) -> None:
        """Starts sending, beginning with the events from earlier runs. Works offline."""
        with self._lock:
            if self._sender is None:
                self._sender = Sender(self.queue, self._transport, self._report)
                self._sender.start()
                atexit.register(self._stop_at_exit)

    def stop(self, timeout: float = 5.0) -> None:
        """Sends queued events for at most `timeout` seconds, then stops. The rest stay on disk for the next `start`."""
        atexit.unregister(self._stop_at_exit)
        self._finish(timeout)

    def is_running(self) -> bool:
        """Whether the client is running."""
        return self._sender is not None

    def send_event(
        self, event: EventPayload, image: Frame | None = None, face_bbox: Box | None = None, blocking: bool = False
    ) -> bool:
        """Queues an event, which is on disk when this returns True. Returns False if the queue or the disk is full.

        With `blocking`, waits up to `timeout_seconds` for space in the queue.
        """
        self._attach(event, image, face_bbox)
        return self._enqueue(event, self.config.timeout_seconds if blocking else 0)

    def send_event_sync(self, event: EventPayload, image: Frame | None = None, face_bbox: Box | None = None) -> bool:
        """Sends an event immediately, ahead of queued events. Returns whether the broker has stored it.

        If sending fails, the event is queued, unless the broker rejected it permanently.
        """
        self._attach(event, image, face_bbox)
        payload = dumps(event.to_broker_json()).encode()
        try:
            answer = self._transport.request_with_retries(EVENTS_PATH, batch_body(self.config.device_id, [payload]))
            refusal = refusals(answer).get(event.event_id)
        except BrokerError as error:
            if not blames_events(error):
                logger.warning("cannot send event %s now, so it is queued: %s", event.event_id, error)
                self._enqueue(event, 0)
                return False
            refusal = str(error)
        self._report(event.event_id, refusal, len(payload))
        return refusal is None

    def flush(self, timeout: float = 30.0) -> bool:
        """Waits until the queue is empty. Returns False on timeout, or if the client is not running."""
        deadline = time.monotonic() + timeout
        while self.get_queue_size():
            sender = self._sender
            if sender is None or time.monotonic() >= deadline:
                return False
            sender.hurry()
            time.sleep(_POLL_SECONDS)
        return True

    def request_sync(
        self, since_version: int = 0, force_full: bool = False, current_count: int | None = None, model: str = "ArcFace"
    ) -> SyncResponse | None:
        """Fetches enrollment changes. On failure, returns None and sets `last_sync_error`."""
        asked = SyncRequest(
            device_id=self.config.device_id,
            since_version=since_version,
            current_count=current_count,
            model=model,
            force_full_sync=force_full,
        )
        query = {
            "device_id": asked.device_id,
            "since_version": asked.since_version,
            "force_full": str(asked.force_full_sync).lower(),
            "model": asked.model,
        }
        self._count("sync_requests")
        try:
            answer = self._transport.request_with_retries(f"/api/v1/enrollments/sync?{urlencode(query)}")
            response = SyncResponse.model_validate(answer)
        except (BrokerError, ValueError) as error:
            self.last_sync_error = str(error) if isinstance(error, BrokerError) else f"invalid response: {error}"
            logger.error("cannot fetch enrollments: %s", self.last_sync_error)
            self._count("sync_failures")
            return None
        self.last_sync_error = None
        notify(self.on_sync_complete, response)
        return response

    def send_heartbeat(
        self, metrics: Mapping[str, object] | None = None, cv_stats: Mapping[str, object] | None = None
    ) -> bool:
        """Sends a heartbeat, which the broker expects every 30 seconds. Sets `config_update_available`."""
        heartbeat = {
            "timestamp": wire_time(utc_now()),
            "status": "operational",
            "metrics": metrics or {},
            "cv_stats": cv_stats or {},
            "queue_depth": self.get_queue_size(),
        }
        path = f"/api/v1/devices/{quote(self.config.device_id, safe='')}/heartbeat"
        timeout = min(_HEARTBEAT_TIMEOUT_SECONDS, self.config.timeout_seconds)
        try:
            # An average over zero frames is NaN, which must not prevent the heartbeat.
            answer = self._transport.request_with_retries(path, dumps(heartbeat, nan_as_null=True).encode(), timeout)
        except BrokerError as error:
            logger.warning("cannot send the heartbeat: %s", error)
            return False
        self.config_update_available = answer.get("config_update_available") is True
        return True

    def get_queue_size(self) -> int:
        """Returns the number of queued events, including those from earlier runs."""
        return len(self.queue) if self._queue is not None or self.config.queue_file().exists() else 0

    def get_stats(self) -> dict[str, Any]:
        """Returns the counters since this client was created. `last_error` explains a delivery backlog."""
        sender = self._sender
        with self._lock:
            counters = dict(self.stats)
        state = {"queue_size": self.get_queue_size(), "running": sender is not None}
        return {**counters, **state, "last_error": sender.last_error if sender else None}

    def _attach(self, event: EventPayload, image: Frame | None, face_bbox: Box | None) -> None:
        config = self.config
        if image is not None and config.compress_images:
            event.image = compress_image_for_event(
                image,
                target_size_kb=config.image_max_size_kb,
                initial_quality=config.image_quality,
                max_dimension=config.image_max_dimension,
                face_bbox=face_bbox,
            )

    def _enqueue(self, event: EventPayload, patience: float) -> bool:
        deadline = time.monotonic() + patience
        while True:
            try:
                enqueue(self.queue, event)
                break
            except EdgeError as error:
                sender = self._sender
                if not isinstance(error, QueueFullError) or sender is None or time.monotonic() >= deadline:
                    self._report(event.event_id, str(error), 0)
                    return False
                sender.hurry()
                time.sleep(_POLL_SECONDS)
        self._count("events_queued")
        if sender := self._sender:
            sender.wake()
        return True

    def _report(self, event_id: str, failure: str | None, size: int) -> None:
        if failure is None:
            self._count("events_sent")
            self._count("bytes_sent", size)
            notify(self.on_event_sent, event_id)
        else:
            logger.error("event %s will not be delivered: %s", event_id, failure)
            self._count("events_failed")
            notify(self.on_event_failed, event_id, failure)

    def _count(self, counter: str, by: int = 1) -> None:
        with self._lock:
            self.stats[counter] += by

    def _stop_at_exit(self) -> None:
        self._finish(_EXIT_TIMEOUT_SECONDS)

    def _finish(self, timeout: float) -> None:
        with self._lock:
            sender, self._sender = self._sender, None
        if sender is not None:
            sender.finish(timeout)
