"""Synchronizes the device's enrollments with the broker."""

import atexit
import logging
import os
import random
import sqlite3
import threading
import time
from collections.abc import Callable
from contextlib import suppress
from dataclasses import replace
from typing import Any

from ._callbacks import notify
from ._model import convert, utc_now
from .config import ConfigError, ConfigSource, Minutes, load_config
from .db_manager import ChecksumError, DatabaseManager
from .iot_client import IoTClient, IoTClientConfig

logger = logging.getLogger(__name__)

# A failed periodic sync is retried before its next interval, because a person may have been removed.
_RETRY_SECONDS = 10.0
_STOP_TIMEOUT_SECONDS = 5.0


class SyncManager:
    """Fetches changes and applies them in one transaction, so that readers see the old list or the new one.

    `on_sync_complete(additions, removals, version)` is called after each sync that succeeded.
    """

    def __init__(
        self,
        db_manager: DatabaseManager,
        iot_client: IoTClient,
        model: str = "ArcFace",
        on_sync_complete: Callable[[int, int, int], object] | None = None,
    ) -> None:
        self.db = db_manager
        self.client = iot_client
        self.model = model
        self.on_sync_complete = on_sync_complete
        self.interval_minutes: float = 15
        self.last_error: str | None = None
        self.stats: dict[str, Any] = {
            "syncs_completed": 0,
            "syncs_failed": 0,
            "total_additions": 0,
            "total_removals": 0,
            "last_sync_at": None,
            "last_sync_version": 0,
        }
        self._syncing = threading.Lock()
        self._control = threading.Lock()
        self._synced_at: float | None = None
        self._periodic: tuple[threading.Thread, threading.Event] | None = None
        self._is_triggered = False
        self._local_count = 0

    def sync_now(self, force_full: bool = False) -> bool:
        """Waits for any running sync, then syncs. A failed sync changes nothing and sets `last_error`."""
        with self._syncing:
            self._is_triggered = False
            try:
                additions, removals, version = self._sync(force_full)
            except (ConnectionError, ValueError, OSError, sqlite3.Error) as error:
                if not isinstance(error, ConnectionError):
                    logger.error("cannot store enrollments: %s", error)
                self.last_error = str(error)
                self.stats["syncs_failed"] += 1
                return False
            self.last_error, self._synced_at = None, time.monotonic()
            self.stats["syncs_completed"] += 1
            self.stats["total_additions"] += additions
            self.stats["total_removals"] += removals
            self.stats.update(last_sync_at=utc_now().isoformat(), last_sync_version=version)
        logger.info("enrollments are at version %d: %d added, %d removed", version, additions, removals)
        notify(self.on_sync_complete, additions, removals, version)
        return True

    def trigger_sync(self) -> None:
        """Syncs in the background. Calls made before the sync starts are coalesced."""
        with self._control:
            if not self._is_triggered:
                self._is_triggered = True
                threading.Thread(target=self.sync_now, name="enrollment-sync", daemon=True).start()

    def start_periodic_sync(self, interval_minutes: float | None = None) -> None:
        """Syncs now, and then periodically in the background. The default interval is 15 minutes."""
        with self._control:
            if self._periodic is not None:
                return
            if interval_minutes is not None:
                self.interval_minutes = convert("interval_minutes", interval_minutes, Minutes)
            stopped = threading.Event()
            thread = threading.Thread(target=self._repeat, args=(stopped,), name="enrollment-sync", daemon=True)
            self._periodic = thread, stopped
            thread.start()
            atexit.register(self._stop_at_exit)

    def stop(self) -> None:
        """Stops the periodic sync."""
        atexit.unregister(self._stop_at_exit)
        self._finish(_STOP_TIMEOUT_SECONDS)

    def needs_sync(self) -> bool:
        """Whether no sync has succeeded within the interval."""
        return self._synced_at is None or time.monotonic() - self._synced_at >= self.interval_minutes * 60

    def get_sync_status(self) -> dict[str, Any]:
        """Returns the database's version and the sync statistics of this run."""
        return {
            "running": self._periodic is not None,
            "interval_minutes": self.interval_minutes,
            "last_sync_version": self.db.get_current_sync_version(),
            "last_sync_at": self.db.get_config("last_sync_at") or None,
            "enrollment_count": self.db.get_enrollment_count(),
            "local_enrollment_count": self.db.get_local_enrollment_count(),
            "last_error": self.last_error,
            "stats": dict(self.stats),
        }

    def _sync(self, force_full: bool) -> tuple[int, int, int]:
        # An entry can change during a long response. After a second checksum mismatch, the local data is wrong.
        for is_full in (force_full, force_full):
            try:
                return self._fetch_and_apply(is_full)
            except ChecksumError as error:
                logger.warning("%s: retrying", error)
        return self._fetch_and_apply(force_full=True)

    def _fetch_and_apply(self, force_full: bool) -> tuple[int, int, int]:
        since = 0 if force_full else self.db.get_current_sync_version()
        response = self.client.request_sync(
            since_version=since, force_full=force_full, current_count=self.db.get_enrollment_count(), model=self.model
        )
        if response is None:
            raise ConnectionError(getattr(self.client, "last_sync_error", None))
        additions, removals = self.db.apply_sync(response)
        self._warn_of_local_enrollments()
        return additions, removals, response.sync_version

    def _warn_of_local_enrollments(self) -> None:
        # The sync is already committed, so an error here does not fail it.
        with suppress(sqlite3.Error):
            before, self._local_count = self._local_count, self.db.get_local_enrollment_count()
            if not self.db.dev_mode and self._local_count not in (0, before):
                logger.warning(
                    "%d enrolled on this device only: the broker cannot remove them; sync_now(force_full=True) can",
                    self._local_count,
                )

    def _repeat(self, stopped: threading.Event) -> None:
        retry = _RETRY_SECONDS
        while not stopped.is_set():
            if self.sync_now():
                pause, retry = self.interval_minutes * 60, _RETRY_SECONDS
            else:
                retry = min(retry, self.interval_minutes * 60)
                pause, retry = retry * random.uniform(0.5, 1), retry * 2  # noqa: S311
            stopped.wait(pause)

    def _stop_at_exit(self) -> None:
        self._finish(1)

    def _finish(self, timeout: float) -> None:
        with self._control:
            periodic, self._periodic = self._periodic, None
        if periodic is not None:
            thread, stopped = periodic
            stopped.set()
            if thread is not threading.current_thread():
                thread.join(timeout)


class SyncManagerFactory:
    """Creates a manager, its database and its client. The client is not started. Its queue is beside the database."""

    @staticmethod
    def create(
        db_path: str | os.PathLike[str],
        device_id: str,
        broker_url: str,
        api_key: str | None = None,
        model: str = "ArcFace",
        dev_mode: bool = False,
    ) -> tuple[SyncManager, DatabaseManager, IoTClient]:
        """Creates the three objects with default settings."""
        return _assemble(DatabaseManager(db_path, dev_mode), IoTClientConfig(device_id, broker_url, api_key), model)

    @staticmethod
    def from_config(
        config: ConfigSource, db_path: str | os.PathLike[str] | None = None
    ) -> tuple[SyncManager, DatabaseManager, IoTClient]:
        """Creates the three objects from a configuration file, which can also set `db_path`."""
        settings = load_config(config)
        path = db_path or settings["db_path"]
        if not path:
            raise ConfigError("db_path is missing: pass it as an argument, or set it in the configuration")
        db = DatabaseManager(path, settings["dev_mode"])
        manager, _, client = _assemble(db, IoTClientConfig.from_config(settings), settings["sync"]["model"])
        manager.interval_minutes = settings["sync"]["interval_minutes"]
        return manager, db, client


def _assemble(
    db: DatabaseManager, config: IoTClientConfig, model: str
) -> tuple[SyncManager, DatabaseManager, IoTClient]:
    db.initialize()
    beside = db.db_path.absolute().with_name(f"{db.db_path.stem}.pending_events.db")
    client = IoTClient(replace(config, queue_path=config.queue_path or beside))
    return SyncManager(db, client, model), db, client
