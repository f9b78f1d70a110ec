import sqlite3
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from datetime import datetime
from pathlib import Path

import numpy as np
import pytest

from iot_integration import DatabaseManager, DeviceConfig
from iot_integration.schemas import LocalEventRecord

VECTOR = np.linspace(-1, 1, 512, dtype=np.float32)
COLUMNS = {
    "id": "INTEGER PRIMARY KEY AUTOINCREMENT",
    "user_id": "TEXT UNIQUE NOT NULL",
    "display_name": "TEXT",
    "model": "TEXT NOT NULL",
    "detector": "TEXT",
    "embedding": "BLOB NOT NULL",
    "embedding_dim": "INTEGER NOT NULL",
    "sync_version": "INTEGER DEFAULT 0",
    "synced_at": "TEXT",
    "created_at": "TEXT NOT NULL",
}


def from_the_field(journal="DELETE"):
    """A file that another program has written in development mode, and still has open."""
    connection = sqlite3.connect("faces.db", isolation_level=None)
    connection.executescript(f"PRAGMA journal_mode = {journal}; PRAGMA secure_delete = OFF; BEGIN")
    connection.execute(f"CREATE TABLE enrolled_users ({', '.join(map(' '.join, COLUMNS.items()))})")
    for n in range(1, 41):
        row = (n, f"EMP-{n}", f"Secret Name {n}", "ArcFace", "yolov8n", VECTOR.tobytes(), 512, n)
        insert = "INSERT INTO enrolled_users VALUES (?, ?, ?, ?, ?, ?, ?, ?, NULL, '2026-01-15T10:00:00.000400')"
        connection.execute(insert, row)
    connection.executescript("DELETE FROM enrolled_users WHERE id > 10")
    return closing(connection)


def names_on_disk():
    return sum(file.read_bytes().count(b"Secret Name") for file in Path().glob("faces.db*"))


def test_a_deployed_database_opens_without_loss_and_a_new_one_has_the_same_columns():
    with from_the_field() as old:
        columns = old.execute("PRAGMA table_info(enrolled_users)").fetchall()
    db = DatabaseManager("faces.db", dev_mode=True)
    record = db.get_enrollment("EMP-3")
    assert (record.display_name, record.created_at) == ("Secret Name 3", datetime(2026, 1, 15, 10, 0, 0, 400))
    assert (record.get_embedding_array() == VECTOR).all()
    assert (db.get_enrollment_count(), db.get_current_sync_version()) == (10, 10)

    DatabaseManager("new/faces.db").initialize()
    assert Path("new/faces.db").stat().st_mode & 0o777 == 0o600
    with closing(sqlite3.connect("new/faces.db")) as new:
        assert new.execute("PRAGMA table_info(enrolled_users)").fetchall() == columns
        tables = {name for (name,) in new.execute("SELECT name FROM sqlite_master WHERE type = 'table'")}
    assert tables >= {"enrolled_users", "device_config", "local_events", "archive_events"}


@pytest.mark.parametrize("journal", ["DELETE", "WAL"])
@pytest.mark.parametrize("left", [10, 0])
def test_production_mode_erases_all_names_from_the_file(journal, left):
    with from_the_field(journal) as old:
        old.execute("DELETE FROM enrolled_users WHERE id > ?", (left,))
        assert names_on_disk() > left
        db = DatabaseManager("faces.db")
        assert db.upsert_enrollment("EMP-new", VECTOR, "ArcFace", display_name="Secret Name")
        assert db.get_enrollment_count() == left + 1
        assert names_on_disk() == 0

        DatabaseManager("faces.db", dev_mode=True).upsert_enrollment("EMP-new", VECTOR, "M", display_name="Secret Name")
        assert db.get_enrollment("EMP-new").display_name is None
        DatabaseManager("faces.db").initialize()
        assert names_on_disk() == 0


def test_numeric_vectors_are_stored_as_float32_and_invalid_ones_are_rejected():
    db = DatabaseManager("faces.db")
    for vector in (VECTOR.astype(">f8"), VECTOR.tolist(), VECTOR[np.newaxis], np.repeat(VECTOR, 2)[::2]):
        assert db.upsert_enrollment("EMP-1", vector, "ArcFace", sync_version=np.int64(3))
        stored = db.get_all_enrollments()["EMP-1"]
        assert (stored.dtype, stored.tolist(), stored.flags.owndata) == (np.float32, VECTOR.tolist(), True)
    for wrong in ([], [np.nan], [1e300], np.ones((2, 512)), "text", None):
        with pytest.raises(ValueError, match="an embedding"):
            db.bulk_upsert_enrollments([("EMP-2", VECTOR, "M", None, None, 0), ("EMP-3", wrong, "M", None, None, 0)])
    assert [(record.id, record.embedding_dim) for record in db.get_all_enrollment_records()] == [(1, 512)]
    assert db.get_all_enrollments(model_filter="Facenet") == {}
    assert [db.delete_enrollment("EMP-1"), db.delete_enrollment("EMP-1")] == [True, False]


def test_threads_share_one_manager():
    db = DatabaseManager("faces.db")
    with ThreadPoolExecutor(4) as pool:
        assert all(pool.map(lambda n: db.upsert_enrollment(n, VECTOR, "M") and db.get_enrollment(n), range(24)))
    assert db.clear_all_enrollments() == 24


def test_settings_and_local_events_are_read_back():
    db = DatabaseManager("faces.db")
    assert (db.load_device_config(), db.get_config("zone", "none")) == (None, "none")
    config = DeviceConfig(device_id="cam-1", broker_url="http://localhost:8080", dev_mode=True, cooldown_seconds=5)
    db.save_device_config(config)
    assert db.load_device_config() == config
    assert db.get_all_config()["dev_mode"] == "1"

    events = [LocalEventRecord(event_id=u, device_id="cam-1", user_id=u, event_type="facial_id") for u in "AB"]
    assert [db.store_event(event) for event in [*events, events[0]]] == [True, True, False]
    assert db.mark_event_transmitted("A")
    assert [event.event_id for event in db.get_pending_events()] == ["B"]
    assert [event.transmitted for event in db.get_recent_events(user_id="A")] == [True]


def test_a_file_that_is_not_a_database_is_reported_and_left_unchanged():
    Path("faces.db").write_text("user_id,name\n" * 100)
    with pytest.raises(sqlite3.DatabaseError, match=r"faces\.db: file is not a database"):
        DatabaseManager("faces.db").initialize()
    assert Path("faces.db").read_text() == "user_id,name\n" * 100


@pytest.mark.parametrize("dev_mode", [True, False])
@pytest.mark.parametrize("page", [0, 1])
def test_a_corrupt_file_is_replaced_and_kept_only_in_development_mode(page, dev_mode):
    DatabaseManager("faces.db", dev_mode=True).bulk_upsert_enrollments(
        (f"EMP-{n}", VECTOR, "M", None, "Secret Name", n) for n in range(1, 9)
    )
    with Path("faces.db").open("r+b") as file:
        file.seek(page * 4096)
        file.write(b"\xff" * 4096)
    db = DatabaseManager("faces.db", dev_mode=dev_mode)
    assert (db.get_enrollment_count(), db.get_current_sync_version()) == (0, 0)
    assert Path("faces.db.damaged").exists() == dev_mode
    assert {file.stat().st_mode & 0o777 for file in Path().glob("faces.db*")} == {0o600}
    DatabaseManager("faces.db").initialize()
    assert names_on_disk() == 0
