"""Debounces per-frame recognition results into confirmed events.

Durations use the monotonic clock, because devices without a real-time clock set their time after they start.
"""

import math
import statistics
import threading
import time
from collections import Counter, OrderedDict, deque
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any, TypeVar

from ._callbacks import notify
from ._model import Id, NonNegative, PositiveCount, Ratio, convert
from .config import ConfigSource, load_config
from .image_utils import Box, Frame
from .schemas import EmotionCode, EmotionEvent, EventMetadata, FacialIdEvent

K = TypeVar("K")
V = TypeVar("V")

# An emotion ends when it has not been detected for this long.
_EMOTION_GAP_SECONDS = 5.0


@dataclass
class _Track:
    first_seen: float
    last_seen: float
    recent: deque[tuple[str, float]]
    recognitions: int = 0
    emitted: bool = False


@dataclass
class _Emotion:
    first_seen: float
    last_seen: float
    confidence_sum: float = 0.0
    frames: int = 0


def _expire(oldest_first: OrderedDict[K, V], is_over: Callable[[V], bool]) -> int:
    before = len(oldest_first)
    while oldest_first and is_over(next(iter(oldest_first.values()))):
        oldest_first.popitem(last=False)
    return before - len(oldest_first)


class EventValidator:
    """Emits one event per track, once `consistency_threshold` of its last `confirmation_frames` show one person.

    That person then causes no further event for `cooldown_seconds`. The validator is thread-safe.
    """

    def __init__(
        self,
        device_id: str,
        confirmation_frames: int = 5,
        consistency_threshold: float = 0.8,
        cooldown_seconds: float = 30,
        distance_threshold: float = 0.35,
        max_track_age_seconds: float = 5.0,
        on_event_validated: Callable[[FacialIdEvent], object] | None = None,
        *,
        clock: Callable[[], float] | None = None,
    ) -> None:
        """`clock` returns seconds. Set it to process a recording faster or slower than real time."""
        self.device_id: str = convert("device_id", device_id, Id)
        self.confirmation_frames: int = convert("confirmation_frames", confirmation_frames, PositiveCount)
        self.consistency_threshold: float = convert("consistency_threshold", consistency_threshold, Ratio)
        self.cooldown_seconds: float = convert("cooldown_seconds", cooldown_seconds, NonNegative)
        self.distance_threshold: float = convert("distance_threshold", distance_threshold, NonNegative)
        self.max_track_age: float = convert("max_track_age_seconds", max_track_age_seconds, NonNegative)
        self.on_event_validated = on_event_validated
        self.stats = {
            "recognitions_processed": 0,
            "events_validated": 0,
            "events_rejected_consistency": 0,
            "events_rejected_cooldown": 0,
            "tracks_created": 0,
            "tracks_expired": 0,
        }
        self._clock = clock or (lambda: time.monotonic())  # noqa: PLW0108 - late binding, so that tests can patch it
        self._lock = threading.Lock()
        self._tracks: OrderedDict[str, _Track] = OrderedDict()
        self._last_events: OrderedDict[str, float] = OrderedDict()

    @classmethod
    def from_config(cls, config: ConfigSource) -> "EventValidator":
        """Creates a validator from a configuration file."""
        settings = load_config(config)
        rules = settings["event_validation"]
        return cls(
            settings["device_id"],
            rules["confirmation_frames"],
            rules["consistency_threshold"],
            rules["cooldown_seconds"],
            rules["distance_threshold"],
        )

    def process_recognition(
        self,
        track_id: str,
        user_id: str | None,
        distance: float,
        frame_id: int,  # noqa: ARG002 - skipped frames do not matter
        face_bbox: Box | None = None,
        frame: Frame | None = None,  # noqa: ARG002 - pass the image to `send_event`
    ) -> FacialIdEvent | None:
        """Processes one result, and returns an event if it confirms one. A match needs a user and a finite distance."""
        match = self._match(user_id, distance)
        box = convert("face_bbox", face_bbox, list[int] | None)
        with self._lock:
            self.stats["recognitions_processed"] += 1
            event = None if match is None else self._judge(track_id, match, box)
        if event is not None:
            notify(self.on_event_validated, event)
        return event

    def reset_track(self, track_id: str) -> None:
        """Discards a track. Call it when the tracker loses the face."""
        with self._lock:
            self._tracks.pop(track_id, None)

    def clear_cooldown(self, user_id: str) -> None:
        """Ends a person's cooldown."""
        with self._lock:
            self._last_events.pop(str(user_id), None)

    def reset(self) -> None:
        """Discards all tracks and cooldowns."""
        with self._lock:
            self._tracks.clear()
            self._last_events.clear()

    def get_active_tracks(self) -> dict[str, dict[str, Any]]:
        """Returns the progress of each track, and its `age` in seconds."""
        with self._lock:
            now = self._advance()
            return {
                track_id: {
                    "recognitions": track.recognitions,
                    "validated": track.emitted,
                    "emitted": track.emitted,
                    "age": now - track.first_seen,
                }
                for track_id, track in self._tracks.items()
            }

    def get_cooldown_status(self) -> dict[str, float]:
        """Returns the remaining cooldown of each person, in seconds."""
        with self._lock:
            now = self._advance()
            return {user_id: at + self.cooldown_seconds - now for user_id, at in self._last_events.items()}

    def _match(self, user_id: str | None, distance: float) -> tuple[str, float] | None:
        if user_id is None or user_id == "" or not math.isfinite(distance):
            return None
        # Rounding makes the cosine distance of equal vectors slightly negative.
        distance = max(0.0, convert("distance", distance, float))
        return (convert("user_id", user_id, Id), distance) if distance <= self.distance_threshold else None

    def _advance(self) -> float:
        now = self._clock()
        self.stats["tracks_expired"] += _expire(self._tracks, lambda track: now - track.last_seen > self.max_track_age)
        _expire(self._last_events, lambda at: now - at >= self.cooldown_seconds)
        return now

    def _judge(self, track_id: str, match: tuple[str, float], box: list[int] | None) -> FacialIdEvent | None:
        now = self._advance()
        if track_id not in self._tracks:
            self._tracks[track_id] = _Track(now, now, deque(maxlen=self.confirmation_frames))
            self.stats["tracks_created"] += 1
        self._tracks.move_to_end(track_id)
        track = self._tracks[track_id]
        track.last_seen = now
        track.recognitions += 1
        track.recent.append(match)
        if track.emitted or track.recognitions < self.confirmation_frames:
            return None

        [(user_id, frames)] = Counter(user for user, _ in track.recent).most_common(1)
        if frames / len(track.recent) < self.consistency_threshold:
            self.stats["events_rejected_consistency"] += 1
            return None
        if user_id in self._last_events:
            self.stats["events_rejected_cooldown"] += 1
            return None
        track.emitted = True
        self._last_events[user_id] = now
        self.stats["events_validated"] += 1
        mean = statistics.mean(distance for user, distance in track.recent if user == user_id)
        metadata = EventMetadata(distance=mean, frames_tracked=track.recognitions, face_bbox=box)
        return FacialIdEvent(device_id=self.device_id, user_id=user_id, confidence=max(0, 1 - mean), metadata=metadata)


class EmotionEventValidator:
    """Emits an event when a person shows an emotion for `min_duration_ms`, at most once per `cooldown_seconds`."""

    def __init__(
        self,
        device_id: str,
        min_duration_ms: int = 500,
        confidence_threshold: float = 0.7,
        cooldown_seconds: float = 10,
        *,
        clock: Callable[[], float] | None = None,
    ) -> None:
        self.device_id: str = convert("device_id", device_id, Id)
        self.min_duration_ms: float = convert("min_duration_ms", min_duration_ms, NonNegative)
        self.confidence_threshold: float = convert("confidence_threshold", confidence_threshold, Ratio)
        self.cooldown_seconds: float = convert("cooldown_seconds", cooldown_seconds, NonNegative)
        self._clock = clock or (lambda: time.monotonic())  # noqa: PLW0108 - late binding, so that tests can patch it
        self._lock = threading.Lock()
        self._shown: OrderedDict[tuple[str, EmotionCode], _Emotion] = OrderedDict()
        self._last_events: OrderedDict[tuple[str, EmotionCode], float] = OrderedDict()

    def process_emotion(
        self,
        user_id: str,
        emotion_code: str,
        confidence: float,
        frame_id: int,  # noqa: ARG002 - skipped frames do not matter
    ) -> EmotionEvent | None:
        """Processes one result, and returns an event if it confirms one."""
        key = convert("user_id", user_id, Id), convert("emotion_code", emotion_code, EmotionCode)
        confidence = min(1.0, convert("confidence", confidence, float)) if math.isfinite(confidence) else -1
        if confidence < self.confidence_threshold:
            return None
        with self._lock:
            now = self._clock()
            _expire(self._shown, lambda emotion: now - emotion.last_seen > _EMOTION_GAP_SECONDS)
            _expire(self._last_events, lambda at: now - at >= self.cooldown_seconds)
            emotion = self._shown.setdefault(key, _Emotion(now, now))
            self._shown.move_to_end(key)
            emotion.last_seen = now
            emotion.confidence_sum += confidence
            emotion.frames += 1
            duration_ms = round((now - emotion.first_seen) * 1000)
            if duration_ms < self.min_duration_ms or key in self._last_events:
                return None
            del self._shown[key]
            self._last_events[key] = now
        mean = emotion.confidence_sum / emotion.frames
        metadata = EventMetadata(intensity=mean, duration_ms=duration_ms)
        return EmotionEvent(
            device_id=self.device_id, user_id=key[0], emotion_code=key[1], confidence=mean, metadata=metadata
        )

    def reset_user(self, user_id: str) -> None:
        """Discards the emotion history of a person."""
        with self._lock:
            for code in EmotionCode:
                self._shown.pop((str(user_id), code), None)
