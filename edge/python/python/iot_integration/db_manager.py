"""The device's SQLite database of enrollments, settings and local event history."""

import fcntl
import logging
import os
import sqlite3
import threading
from collections.abc import Iterable, Iterator, Mapping
from contextlib import closing, contextmanager, suppress
from datetime import datetime
from pathlib import Path
from typing import Any

from numpy.typing import ArrayLike

from . import _embeddings
from ._model import Model, utc_now
from .image_utils import decode_embedding_b64
from .schemas import DeviceConfig, EnrollmentRecord, LocalEventRecord, SyncResponse
from .schemas.db_schemas import SCHEMA

logger = logging.getLogger(__name__)

# Timeout for the write lock. A full sync to an SD card holds it for seconds.
_BUSY_TIMEOUT_SECONDS = 30
# `PRAGMA user_version` of a file from which all names were erased, and to which none were added since.
_SCRUBBED = 1
# SQLite's messages for a corrupt file, as opposed to a locked, full or inaccessible one. Python 3.10 has no codes.
_DAMAGE = ("malformed", "is not a database")
_HEADER = b"SQLite format 3\0"
_PAGE_BYTES_MIN = 512

_UPSERT = """
INSERT INTO enrolled_users
    (user_id, display_name, model, detector, embedding, embedding_dim, sync_version, synced_at, created_at)
VALUES (:user_id, :display_name, :model, :detector, :embedding, :embedding_dim, :sync_version, :synced_at, :created_at)
ON CONFLICT (user_id) DO UPDATE SET
    display_name = :display_name, model = :model, detector = :detector, embedding = :embedding,
    embedding_dim = :embedding_dim, sync_version = :sync_version, synced_at = :synced_at
"""
_INSERT_EVENT = """
INSERT INTO local_events
    (event_id, device_id, user_id, event_type, emotion_code, confidence, distance, timestamp, image_path, metadata,
     transmitted, transmitted_at, created_at)
VALUES (:event_id, :device_id, :user_id, :event_type, :emotion_code, :confidence, :distance, :timestamp, :image_path,
        :metadata, :transmitted, :transmitted_at, :created_at)
ON CONFLICT (event_id) DO NOTHING
"""


class ChecksumError(ValueError):
    """After applying a sync response, the device's enrollments would differ from the broker's."""


class DatabaseManager:
    """One SQLite file. Several threads and processes can use it at once.

    Unless `dev_mode` is set, names of people are neither stored nor returned, and those in the file are erased.
    """

    def __init__(self, db_path: str | os.PathLike[str], dev_mode: bool = False) -> None:
        self.db_path = Path(db_path).expanduser()
        self.dev_mode = dev_mode
        self._initializing = threading.Lock()
        self._initialized = False

    def initialize(self) -> None:
        """Creates the file and its tables if needed, and replaces a corrupt file. Runs automatically on first use."""
        with self._initializing:
            if self._initialized:
                return
            self.db_path.parent.mkdir(parents=True, exist_ok=True)
            try:
                if self._prepare():
                    self._replace_damaged()
            except sqlite3.Error as error:
                raise type(error)(f"{self.db_path}: {error}") from None
            if not self.dev_mode:
                # Names cannot be erased from a corrupt file that development mode has kept.
                with suppress(FileNotFoundError):
                    self._beside(".damaged").unlink()
            self._initialized = True

    def upsert_enrollment(
        self,
        user_id: str,
        embedding: ArrayLike,
        model: str,
        detector: str | None = None,
        display_name: str | None = None,
        sync_version: int = 0,
    ) -> bool:
        """Adds or replaces a person. Returns False if the write fails. An invalid embedding raises `ValueError`."""
        return self.bulk_upsert_enrollments([(user_id, embedding, model, detector, display_name, sync_version)]) == 1

    def bulk_upsert_enrollments(
        self, enrollments: Iterable[tuple[str, ArrayLike, str, str | None, str | None, int]]
    ) -> int:
        """Stores enrollments atomically, and returns their number. Each holds the arguments of `upsert_enrollment`."""
        records = [EnrollmentRecord.from_numpy(*enrollment) for enrollment in enrollments]
        try:
            with self._transaction() as connection:
                self._upsert(connection, records)
        except sqlite3.Error as error:
            logger.error("cannot store enrollments in %s: %s", self.db_path, error)
            return 0
        return len(records)

    def get_enrollment(self, user_id: str) -> EnrollmentRecord | None:
        """Returns one person's record, or None."""
        rows = self._query("SELECT * FROM enrolled_users WHERE user_id = ?", str(user_id))
        return self._record(rows[0]) if rows else None

    def get_all_enrollments(self, model_filter: str | None = None) -> dict[str, _embeddings.Embedding]:
        """Returns the embeddings by user ID, optionally for one model only."""
        select = "SELECT user_id, embedding FROM enrolled_users WHERE model = coalesce(?, model)"
        return {user_id: _embeddings.from_bytes(data) for user_id, data in self._query(select, model_filter or None)}

    def get_all_enrollment_records(self) -> list[EnrollmentRecord]:
        """Returns all records, newest first."""
        return [self._record(row) for row in self._query("SELECT * FROM enrolled_users ORDER BY id DESC")]

    def get_enrollment_count(self) -> int:
        """Returns the number of enrolled people."""
        return int(self._query("SELECT count(*) FROM enrolled_users")[0][0])

    def get_local_enrollment_count(self) -> int:
        """Returns the number of people enrolled only on this device. They have version 0."""
        return int(self._query("SELECT count(*) FROM enrolled_users WHERE coalesce(sync_version, 0) <= 0")[0][0])

    def delete_enrollment(self, user_id: str) -> bool:
        """Removes a person. Returns False if the person was not enrolled."""
        return self.bulk_delete_enrollments([user_id]) == 1

    def bulk_delete_enrollments(self, user_ids: Iterable[str]) -> int:
        """Removes people, and returns the number removed."""
        with self._transaction() as connection:
            return _delete(connection, user_ids)

    def clear_all_enrollments(self) -> int:
        """Removes all people, and returns their number. The next sync starts from version 0."""
        with self._transaction() as connection:
            _set_config(connection, {"last_sync_version": "0"})
            return connection.execute("DELETE FROM enrolled_users").rowcount

    def get_current_sync_version(self) -> int:
        """Returns the version of the last sync. It is stored separately, because a removal leaves no row."""
        select = """
        SELECT max(coalesce((SELECT max(sync_version) FROM enrolled_users), 0),
                   coalesce((SELECT CAST(value AS INTEGER) FROM device_config WHERE key = 'last_sync_version'), 0))
        """
        return int(self._query(select)[0][0])

    def apply_sync(self, response: SyncResponse) -> tuple[int, int]:
        """Applies a sync response and stores its version atomically. Returns the numbers of additions and removals.

        Raises `ChecksumError` if the result differs from the broker's list. The checksum excludes local enrollments.
        """
        records = (
            EnrollmentRecord.from_numpy(
                addition.user_id,
                decode_embedding_b64(addition.embedding, addition.dim),
                addition.model,
                addition.detector,
                addition.display_name,
                response.sync_version,
            )
            for addition in response.additions
        )
        with self._transaction() as connection:
            removals = set(response.removals)
            if response.full_sync_required:
                removals = {row[0] for row in connection.execute("SELECT user_id FROM enrolled_users")}
            removed = _delete(connection, removals - {addition.user_id for addition in response.additions})
            self._upsert(connection, records)
            synced = "SELECT user_id, embedding FROM enrolled_users WHERE +sync_version > 0 ORDER BY user_id"
            if response.checksum and response.checksum != _embeddings.checksum(connection.execute(synced)):
                raise ChecksumError(f"the enrollments do not match the checksum of version {response.sync_version}")
            version, now = str(response.sync_version), utc_now().isoformat()
            _set_config(connection, {"last_sync_version": version, "last_sync_at": now})
        return len(response.additions), removed

    def set_config(self, key: str, value: str) -> None:
        """Stores a setting."""
        with self._transaction() as connection:
            _set_config(connection, {key: value})

    def get_config(self, key: str, default: str | None = None) -> str | None:
        """Returns a setting, or `default`."""
        rows = self._query("SELECT value FROM device_config WHERE key = ?", key)
        return str(rows[0][0]) if rows else default

    def get_all_config(self) -> dict[str, str]:
        """Returns all settings."""
        return {row["key"]: row["value"] for row in self._query("SELECT key, value FROM device_config")}

    def save_device_config(self, config: DeviceConfig) -> None:
        """Stores each field of `config` as a setting."""
        with self._transaction() as connection:
            _set_config(connection, config.to_dict())

    def load_device_config(self) -> DeviceConfig | None:
        """Returns the settings from `save_device_config`, or None."""
        settings = {key: value for key, value in self.get_all_config().items() if value}
        return DeviceConfig.model_validate({"broker_url": ""} | settings) if "device_id" in settings else None

    def store_event(self, event: LocalEventRecord) -> bool:
        """Adds an event to the local history. Returns False if its ID exists or the write fails."""
        try:
            with self._transaction() as connection:
                return connection.execute(_INSERT_EVENT, _columns(event)).rowcount == 1
        except sqlite3.Error as error:
            logger.error("cannot store event %s in %s: %s", event.event_id, self.db_path, error)
            return False

    def get_pending_events(self, limit: int = 100) -> list[LocalEventRecord]:
        """Returns the local events that are not marked as transmitted, oldest first."""
        rows = self._query("SELECT * FROM local_events WHERE transmitted = 0 ORDER BY timestamp LIMIT ?", int(limit))
        return [LocalEventRecord.model_validate(dict(row)) for row in rows]

    def mark_event_transmitted(self, event_id: str) -> bool:
        """Marks a local event as transmitted. Returns False if it does not exist."""
        update = "UPDATE local_events SET transmitted = 1, transmitted_at = ? WHERE event_id = ?"
        with self._transaction() as connection:
            return connection.execute(update, (utc_now().isoformat(), event_id)).rowcount == 1

    def get_recent_events(
        self, limit: int = 100, user_id: str | None = None, event_type: str | None = None
    ) -> list[LocalEventRecord]:
        """Returns local events, newest first."""
        select = """
        SELECT * FROM local_events WHERE user_id = coalesce(?, user_id) AND event_type = coalesce(?, event_type)
        ORDER BY timestamp DESC LIMIT ?
        """
        rows = self._query(select, user_id or None, event_type or None, int(limit))
        return [LocalEventRecord.model_validate(dict(row)) for row in rows]

    def _prepare(self) -> str | None:
        """Prepares the file. Returns SQLite's error message if the file is corrupt."""
        # Embeddings are biometric data. Do not open an existing file: closing it would drop SQLite's locks.
        with suppress(FileExistsError):
            self._beside("").touch(mode=0o600, exist_ok=False)
        try:
            with closing(self._connect()) as connection:
                verdict = str(connection.execute("PRAGMA quick_check(1)").fetchall()[0][0])
                if verdict != "ok":
                    return verdict
                connection.executescript(f"BEGIN IMMEDIATE; {';'.join(SCHEMA)}; COMMIT")
                if not self.dev_mode:
                    self._erase_names(connection)
        except sqlite3.DatabaseError as error:
            if not any(words in str(error) for words in _DAMAGE):
                raise
            return str(error)
        return None

    def _replace_damaged(self) -> None:
        file = self._beside("")
        folder = os.open(file.parent, os.O_RDONLY)
        try:
            # Another process may already have replaced the file. Keep its new file.
            fcntl.flock(folder, fcntl.LOCK_EX)
            damage = self._prepare()
            if damage and _was_database(file):
                logger.error("%s is corrupt and will be rebuilt by the next sync: %s", self.db_path, damage)
                for ending in ("-journal", "-wal", "-shm"):
                    self._beside(ending).unlink(missing_ok=True)
                if self.dev_mode:
                    file.chmod(0o600)
                    file.replace(self._beside(".damaged"))
                else:
                    file.unlink()
                damage = self._prepare()
        finally:
            os.close(folder)
        if damage:
            raise sqlite3.DatabaseError(damage)

    def _beside(self, ending: str) -> Path:
        return Path(f"{self.db_path.resolve()}{ending}")

    def _connect(self) -> sqlite3.Connection:
        # One connection per call: a connection belongs to one thread, and does not survive a fork.
        connection = sqlite3.connect(self.db_path, timeout=_BUSY_TIMEOUT_SECONDS, isolation_level=None)
        connection.row_factory = sqlite3.Row
        connection.execute("PRAGMA secure_delete = ON")
        return connection

    @contextmanager
    def _transaction(self) -> Iterator[sqlite3.Connection]:
        self.initialize()
        with closing(self._connect()) as connection, connection:
            connection.execute("BEGIN IMMEDIATE")
            yield connection

    def _query(self, select: str, *parameters: object) -> list[Any]:
        self.initialize()
        with closing(self._connect()) as connection:
            return connection.execute(select, parameters).fetchall()

    def _record(self, row: sqlite3.Row) -> EnrollmentRecord:
        return EnrollmentRecord.model_validate(dict(row) | self._hidden())

    def _hidden(self) -> dict[str, None]:
        return {} if self.dev_mode else {"display_name": None}

    def _upsert(self, connection: sqlite3.Connection, records: Iterable[EnrollmentRecord]) -> None:
        if self.dev_mode:
            connection.execute("PRAGMA user_version = 0")
        connection.executemany(_UPSERT, (_columns(record) | self._hidden() for record in records))

    def _erase_names(self, connection: sqlite3.Connection) -> None:
        if connection.execute("SELECT 1 FROM enrolled_users WHERE display_name IS NOT NULL").fetchone():
            connection.executescript("PRAGMA user_version = 0; UPDATE enrolled_users SET display_name = NULL")
        if connection.execute("PRAGMA user_version").fetchone()[0] == _SCRUBBED:
            return
        # Names of rows that were changed or deleted earlier remain in free pages and in the write-ahead log.
        try:
            connection.execute("VACUUM")
            if connection.execute("PRAGMA wal_checkpoint(TRUNCATE)").fetchone()[0]:
                raise sqlite3.OperationalError("another program is reading the database")
            connection.execute(f"PRAGMA user_version = {_SCRUBBED}")
        except sqlite3.OperationalError as error:
            logger.error("free space of %s may hold names until the next start: %s", self.db_path, error)


def _was_database(file: Path) -> bool:
    """Whether a file has the header or size of a database. A wrong `db_path` must not destroy an unrelated file."""
    with file.open("rb") as content:
        return content.read(len(_HEADER)) == _HEADER or file.stat().st_size % _PAGE_BYTES_MIN == 0


def _columns(record: Model) -> dict[str, Any]:
    return {name: value.isoformat() if isinstance(value, datetime) else value for name, value in vars(record).items()}


def _delete(connection: sqlite3.Connection, user_ids: Iterable[str]) -> int:
    delete = "DELETE FROM enrolled_users WHERE user_id = ?"
    return max(0, connection.executemany(delete, ((str(user_id),) for user_id in user_ids)).rowcount)


def _set_config(connection: sqlite3.Connection, settings: Mapping[str, str]) -> None:
    now = utc_now().isoformat()
    replace = "INSERT OR REPLACE INTO device_config (key, value, updated_at) VALUES (?, ?, ?)"
    connection.executemany(replace, ((key, str(value), now) for key, value in settings.items()))
