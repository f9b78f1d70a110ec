"""The device's copy of the enrolments, its settings and its own history of events, in SQLite."""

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

# How long a call waits for another thread or process that writes: a full sync to an SD card takes seconds.
_BUSY_TIMEOUT_SECONDS = 30
# `PRAGMA user_version` of a file that was rewritten without names, and has been given none since.
_SCRUBBED = 1
# What SQLite says of a damaged file, and never of one that is locked, full or out of reach. Python 3.10 has no codes.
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
    """With an answer applied, the device would not hold what the broker holds."""


class DatabaseManager:
    """One SQLite file, for any number of threads and processes.

    Unless `dev_mode` is set, names of people are neither stored nor returned, and those in the file are erased.
    """

    def __init__(self, db_path: str | os.PathLike[str], dev_mode: bool = False) -> None:
        self.db_path = Path(db_path).expanduser()
        self.dev_mode = dev_mode
        self._initializing = threading.Lock()
        self._initialized = False

    def initialize(self) -> None:
        """Creates what is missing of file and tables, and replaces a damaged file. The first use does so, too."""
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
                # Names cannot be erased from what development mode has set aside.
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
        """Adds or replaces a person. False if the file cannot be written; `ValueError` for what is no embedding."""
        return self.bulk_upsert_enrollments([(user_id, embedding, model, detector, display_name, sync_version)]) == 1

    def bulk_upsert_enrollments(
        self, enrollments: Iterable[tuple[str, ArrayLike, str, str | None, str | None, int]]
    ) -> int:
        """Stores all or none, each as the arguments of `upsert_enrollment`, and says how many."""
        records = [EnrollmentRecord.from_numpy(*enrollment) for enrollment in enrollments]
        try:
            with self._transaction() as connection:
                self._upsert(connection, records)
        except sqlite3.Error as error:
            logger.error("enrolments were not stored in %s: %s", self.db_path, error)
            return 0
        return len(records)

    def get_enrollment(self, user_id: str) -> EnrollmentRecord | None:
        """One person's record."""
        rows = self._query("SELECT * FROM enrolled_users WHERE user_id = ?", str(user_id))
        return self._record(rows[0]) if rows else None

    def get_all_enrollments(self, model_filter: str | None = None) -> dict[str, _embeddings.Embedding]:
        """Embeddings by user id, of one model or of all."""
        select = "SELECT user_id, embedding FROM enrolled_users WHERE model = coalesce(?, model)"
        return {user_id: _embeddings.from_bytes(data) for user_id, data in self._query(select, model_filter or None)}

    def get_all_enrollment_records(self) -> list[EnrollmentRecord]:
        """All records, the newest first."""
        return [self._record(row) for row in self._query("SELECT * FROM enrolled_users ORDER BY id DESC")]

    def get_enrollment_count(self) -> int:
        """How many people are enrolled."""
        return int(self._query("SELECT count(*) FROM enrolled_users")[0][0])

    def get_local_enrollment_count(self) -> int:
        """How many of them were enrolled on this device, with version 0: the broker does not know them."""
        return int(self._query("SELECT count(*) FROM enrolled_users WHERE coalesce(sync_version, 0) <= 0")[0][0])

    def delete_enrollment(self, user_id: str) -> bool:
        """Removes a person; False if there was none."""
        return self.bulk_delete_enrollments([user_id]) == 1

    def bulk_delete_enrollments(self, user_ids: Iterable[str]) -> int:
        """Removes people, and says how many there were."""
        with self._transaction() as connection:
            return _delete(connection, user_ids)

    def clear_all_enrollments(self) -> int:
        """Removes everybody, and says how many there were. The next sync begins from nothing."""
        with self._transaction() as connection:
            _set_config(connection, {"last_sync_version": "0"})
            return connection.execute("DELETE FROM enrolled_users").rowcount

    def get_current_sync_version(self) -> int:
        """The version to ask from. Rows alone do not tell it: a removal leaves none."""
        select = """
        SELECT max(coalesce((SELECT max(sync_version) FROM enrolled_users), 0),
                   coalesce((SELECT CAST(value AS INTEGER) FROM device_config WHERE key = 'last_sync_version'), 0))
        """
        return int(self._query(select)[0][0])

    def apply_sync(self, response: SyncResponse) -> tuple[int, int]:
        """Applies an answer and notes its version, all or nothing; says how many people were added and removed.

        Raises `ChecksumError` if the result is not the broker's list. Local enrolments, of version 0, are not summed.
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
                raise ChecksumError(f"the enrolments do not have the checksum of version {response.sync_version}")
            version, now = str(response.sync_version), utc_now().isoformat()
            _set_config(connection, {"last_sync_version": version, "last_sync_at": now})
        return len(response.additions), removed

    def set_config(self, key: str, value: str) -> None:
        """Stores a setting."""
        with self._transaction() as connection:
            _set_config(connection, {key: value})

    def get_config(self, key: str, default: str | None = None) -> str | None:
        """A setting, or `default`."""
        rows = self._query("SELECT value FROM device_config WHERE key = ?", key)
        return str(rows[0][0]) if rows else default

    def get_all_config(self) -> dict[str, str]:
        """All settings."""
        return {row["key"]: row["value"] for row in self._query("SELECT key, value FROM device_config")}

    def save_device_config(self, config: DeviceConfig) -> None:
        """Stores each of its fields as a setting."""
        with self._transaction() as connection:
            _set_config(connection, config.to_dict())

    def load_device_config(self) -> DeviceConfig | None:
        """What `save_device_config` stored, if it was called."""
        settings = {key: value for key, value in self.get_all_config().items() if value}
        return DeviceConfig.model_validate({"broker_url": ""} | settings) if "device_id" in settings else None

    def store_event(self, event: LocalEventRecord) -> bool:
        """Adds to the local history. False if the id is there already, or the file cannot be written."""
        try:
            with self._transaction() as connection:
                return connection.execute(_INSERT_EVENT, _columns(event)).rowcount == 1
        except sqlite3.Error as error:
            logger.error("event %s was not stored in %s: %s", event.event_id, self.db_path, error)
            return False

    def get_pending_events(self, limit: int = 100) -> list[LocalEventRecord]:
        """Events of the local history that are not marked as transmitted, the oldest first."""
        rows = self._query("SELECT * FROM local_events WHERE transmitted = 0 ORDER BY timestamp LIMIT ?", int(limit))
        return [LocalEventRecord.model_validate(dict(row)) for row in rows]

    def mark_event_transmitted(self, event_id: str) -> bool:
        """Marks an event of the local history; False if there is none."""
        update = "UPDATE local_events SET transmitted = 1, transmitted_at = ? WHERE event_id = ?"
        with self._transaction() as connection:
            return connection.execute(update, (utc_now().isoformat(), event_id)).rowcount == 1

    def get_recent_events(
        self, limit: int = 100, user_id: str | None = None, event_type: str | None = None
    ) -> list[LocalEventRecord]:
        """The local history, the newest first."""
        select = """
        SELECT * FROM local_events WHERE user_id = coalesce(?, user_id) AND event_type = coalesce(?, event_type)
        ORDER BY timestamp DESC LIMIT ?
        """
        rows = self._query(select, user_id or None, event_type or None, int(limit))
        return [LocalEventRecord.model_validate(dict(row)) for row in rows]

    def _prepare(self) -> str | None:
        """Makes the file ready, or says how it is damaged."""
        # Embeddings are biometric data. A file that is there is not opened: closing it would drop SQLite's locks.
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
            # Another process may have been first, and its new file must stay.
            fcntl.flock(folder, fcntl.LOCK_EX)
            damage = self._prepare()
            if damage and _was_database(file):
                logger.error("%s is damaged, and begins anew with the next sync: %s", self.db_path, damage)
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
        # One for each call: a connection belongs to one thread, and does not survive a fork.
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
        # Names of rows that were changed or deleted earlier lie in free space and in a write-ahead log.
        try:
            connection.execute("VACUUM")
            if connection.execute("PRAGMA wal_checkpoint(TRUNCATE)").fetchone()[0]:
                raise sqlite3.OperationalError("another program is reading it")
            connection.execute(f"PRAGMA user_version = {_SCRUBBED}")
        except sqlite3.OperationalError as error:
            logger.error("free space of %s may hold names until the next start: %s", self.db_path, error)


def _was_database(file: Path) -> bool:
    """Whether it has the header or the size of one. A wrong `db_path` must not cost somebody's file."""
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
