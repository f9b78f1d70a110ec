import sqlite3
from contextlib import closing
from pathlib import Path

import numpy as np
import pytest

from iot_integration import SyncManagerFactory
from iot_integration.image_utils import encode_embedding_b64
from support import eventually

FACES = np.random.default_rng(1).normal(size=(4, 512)).astype(np.float32)


def held(db):
    return {user: vector.tolist() for user, vector in db.get_all_enrollments().items()}


def addition(user, vector=FACES[0], dim=512):
    return {"user_id": user, "embedding": encode_embedding_b64(vector), "dim": dim, "model": "ArcFace"}


def test_the_device_syncs_with_its_site_and_keeps_its_version_after_removals(node, device, caplog):
    manager, db, _ = SyncManagerFactory.create("faces.db", device, node.url)
    told = []
    manager.on_sync_complete = lambda *counts: told.append(counts)
    node.enrol(device, "EMP-1", FACES[0])
    node.enrol(device, "%C3%84-2", FACES[1])
    node.enrol(device, "other-model", FACES[2], model="Facenet")
    assert manager.needs_sync()
    assert manager.sync_now()
    assert held(db) == {"EMP-1": FACES[0].tolist(), "Ä-2": FACES[1].tolist()}

    node.call("DELETE", f"/sites/{device}/enrollments/EMP-1")
    assert manager.sync_now()
    assert manager.sync_now()
    assert told == [(2, 0, 3), (0, 1, 4), (0, 0, 4)]
    assert node.call("GET", f"/devices/{device}/enrollment-status")["since_version"] == 4
    status = manager.get_sync_status()
    assert (status["last_sync_version"], status["enrollment_count"], manager.needs_sync()) == (4, 1, False)

    db.upsert_enrollment("local", FACES[3], "ArcFace")
    assert manager.sync_now()
    assert set(held(db)) == {"Ä-2", "local"}
    assert manager.get_sync_status()["local_enrollment_count"] == 1
    assert "1 enrolled on this device only" in caplog.text
    assert manager.sync_now(force_full=True)
    assert set(held(db)) == {"Ä-2"}


def test_a_checksum_mismatch_replaces_the_local_enrollments(node, device):
    manager, db, _ = SyncManagerFactory.create("faces.db", device, node.url)
    node.enrol(device, "EMP-1", FACES[0])
    assert manager.sync_now()
    with closing(sqlite3.connect("faces.db")) as connection, connection:
        connection.execute("UPDATE enrolled_users SET embedding = ?", (FACES[1].tobytes(),))
    assert manager.sync_now()
    assert held(db) == {"EMP-1": FACES[0].tolist()}


def test_names_that_the_broker_sends_are_kept_only_in_development(node, device):
    node.call("PATCH", f"/devices/{device}", {"attributes": {"dev-mode": "true"}})
    node.enrol(device, "EMP-1", FACES[0], display_name="Secret Name")
    for dev_mode in (True, False):
        manager, db, _ = SyncManagerFactory.create(f"{dev_mode}.db", device, node.url, dev_mode=dev_mode)
        assert manager.sync_now()
        assert (b"Secret Name" in Path(db.db_path).read_bytes()) == dev_mode


def test_the_periodic_sync_survives_callback_errors(node, device):
    manager, db, _ = SyncManagerFactory.create("faces.db", device, node.url)
    manager.on_sync_complete = lambda *_: 1 / 0
    manager.start_periodic_sync(interval_minutes=0.002)
    for n in range(2):
        node.enrol(device, f"EMP-{n}", FACES[n])
        eventually("the person arrives", lambda n=n: db.get_enrollment(f"EMP-{n}"))
    manager.stop()
    assert not manager.get_sync_status()["running"]
    node.enrol(device, "EMP-2", FACES[2])
    manager.trigger_sync()
    eventually("the person arrives", lambda: db.get_enrollment("EMP-2"))


@pytest.mark.parametrize(
    ("spoilt", "cause"),
    [
        ({"additions": [addition("B"), addition("C", dim=128)]}, "128 numbers"),
        ({"additions": [addition("B"), {"user_id": "C"}]}, "embedding is missing"),
        ({"checksum": "sha256:00"}, "checksum"),
        ({"total_enrolled": None}, "total_enrolled"),
    ],
)
def test_an_invalid_response_changes_nothing(broker, spoilt, cause):
    manager, db, _ = SyncManagerFactory.create("faces.db", "cam-1", broker.url)
    good = {"sync_version": 1, "total_enrolled": 1, "additions": [addition("A")]}
    broker.play((200, good), (200, {"sync_version": 2, "total_enrolled": 2, "full_sync_required": True} | spoilt))
    assert [manager.sync_now(), manager.sync_now()] == [True, False]
    assert (list(held(db)), db.get_current_sync_version()) == (["A"], 1)
    assert cause in manager.get_sync_status()["last_error"]
    asked = "/api/v1/enrollments/sync?device_id=cam-1&since_version=1&force_full=false&model=ArcFace"
    assert broker.requests[1][0] == asked
