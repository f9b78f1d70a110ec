import math
import re
import time
from concurrent.futures import ThreadPoolExecutor
from datetime import datetime, timedelta, timezone

import numpy as np
import pytest

from iot_integration import EmotionCode, EmotionEvent, EmotionEventValidator, EventValidator, FacialIdEvent


class Clock:
    now = 0.0

    def __call__(self):
        return self.now


def show(validator, track, users, distance=0.28):
    results = [validator.process_recognition(track, user, distance, frame_id=7 * n) for n, user in enumerate(users)]
    return [event for event in results if event]


def test_a_person_causes_one_event_per_cooldown():
    clock = Clock()
    validator = EventValidator("cam-1", clock=clock)
    assert show(validator, "first", "AAAA") == []
    [event] = show(validator, "first", "B", distance=0.1)
    assert (event.user_id, event.metadata.distance, event.metadata.frames_tracked) == ("A", 0.28, 5)
    assert event.confidence == pytest.approx(0.72)
    assert show(validator, "first", "BBBBBB") == []

    clock.now = 10
    assert show(validator, "second", "AAAAA") == []
    assert validator.get_cooldown_status() == {"A": 20}
    clock.now = 31
    assert len(show(validator, "third", "AAAAA")) == 1
    assert list(validator.get_active_tracks()) == ["third"]
    assert validator.stats["tracks_expired"] == 2


def test_only_recent_frames_within_the_distance_threshold_count():
    validator = EventValidator("cam-1")
    assert show(validator, "t", "ABABA") == []
    for distance in (0.36, math.nan, math.inf):
        assert show(validator, "t", "AAAAA", distance) == []
    assert show(validator, "t", [None] * 5) == []
    assert [event.metadata.frames_tracked for event in show(validator, "t", "AAA", 0.35)] == [7]


def test_a_track_ends_after_five_seconds_without_a_recognition():
    clock = Clock()
    validator = EventValidator("cam-1", clock=clock)
    show(validator, "t", "AAAA")
    clock.now = 5.1
    assert show(validator, "t", "AAAA") == []
    clock.now = 10.1
    assert len(show(validator, "t", "A")) == 1


def test_numpy_values_serialize_to_plain_json():
    validator = EventValidator("cam-1", confirmation_frames=np.int64(1))
    box = np.array([10.4, 20.6, 30, 40], dtype=np.float32)
    event = validator.process_recognition(np.int64(3), np.str_("A"), np.float32(0.28), np.int64(1), face_bbox=box)
    assert event.to_broker_json()["metadata"] == {"distance": 0.28, "frames_tracked": 1, "face_bbox": [10, 21, 30, 40]}
    assert validator.process_recognition(4, 17, np.float32(-1e-7), 2).confidence == 1


def test_concurrent_threads_emit_one_event_and_the_callback_may_reenter_and_raise(caplog):
    def callback(_):
        raise RuntimeError(f"{len(validator.get_cooldown_status())} waits")

    validator = EventValidator("cam-1", on_event_validated=callback, clock=Clock())
    with ThreadPoolExecutor(8) as pool:
        events = list(pool.map(lambda track: len(show(validator, track, "A" * 200)), range(8)))
    assert sum(events) == 1
    assert validator.stats["recognitions_processed"] == 1600
    assert "1 waits" in caplog.text


def test_an_emotion_needs_a_minimum_duration_and_has_a_cooldown():
    clock = Clock()
    validator = EmotionEventValidator("cam-1", clock=clock)

    def smile(at, confidence=0.9):
        clock.now = at
        return validator.process_emotion("A", "EV2.2", confidence, 0)

    assert [smile(0), smile(3600), smile(3600.4), smile(3600.6, 0.69)] == [None] * 4
    event = smile(3600.7)
    assert (event.emotion_code, event.metadata.duration_ms) == (EmotionCode.HAPPINESS, 700)
    assert [smile(3606), smile(3610)] == [None] * 2
    assert smile(3611)


def test_the_wire_format_is_independent_of_the_time_zone(monkeypatch):
    with monkeypatch.context() as elsewhere:
        elsewhere.setenv("TZ", "JST-9")
        time.tzset()
        before = time.time()
        event = FacialIdEvent(device_id="cam-1", user_id="A", confidence=0.9)
    time.tzset()
    milliseconds = int(re.fullmatch(r"EV1-(\d+)-[0-9a-f]{8}", event.event_id)[1])
    assert before - 1 < milliseconds / 1000 <= time.time()
    assert before - 1 < event.timestamp.replace(tzinfo=timezone.utc).timestamp() < time.time() + 1

    at = datetime(2026, 1, 15, 11, 0, 5, tzinfo=timezone(timedelta(hours=1)))
    emotion = EmotionEvent(
        device_id="cam-1", user_id="A", emotion_code="EV2.2", confidence=0.88, timestamp=at, metadata={"intensity": 1}
    )
    assert emotion.event_id.startswith("EV2.2-")
    assert emotion.to_broker_json() == {
        "event_id": emotion.event_id,
        "device_id": "cam-1",
        "user_id": "A",
        "event_type": "emotion",
        "emotion_code": "EV2.2",
        "timestamp": "2026-01-15T10:00:05Z",
        "image": None,
        "confidence": 0.88,
        "metadata": {"intensity": 1},
    }
    assert EmotionEvent(**emotion.to_broker_json()) == emotion


@pytest.mark.parametrize(
    ("member", "value"),
    [("confidence", 1.2), ("confidence", math.nan), ("user_id", ""), ("event_id", "x" * 129), ("timestamp", "noon")],
)
def test_a_validation_error_names_the_field(member, value):
    with pytest.raises(ValueError, match=member):
        FacialIdEvent(**{"device_id": "cam-1", "user_id": "A", "confidence": 0.9, member: value})
