"""Face-recognition and emotion events."""

import enum
import secrets
import time
from dataclasses import dataclass, field
from datetime import datetime
from typing import Any, Literal

from .._model import Count, Id, Model, NonNegative, PositiveCount, Ratio, utc_now, wire_time


class EmotionCode(str, enum.Enum):
    """The eight emotions, by their codes on the wire."""

    NEUTRAL = "EV2.1"
    HAPPINESS = "EV2.2"
    ANGER = "EV2.3"
    CONTEMPT = "EV2.4"
    DISGUST = "EV2.5"
    FEAR = "EV2.6"
    SADNESS = "EV2.7"
    SURPRISE = "EV2.8"


def generate_event_id(event_type: str, emotion_code: str | None = None) -> str:
    """Returns a new ID: the event code, the Unix time in milliseconds, and eight random hexadecimal digits."""
    code = "EV1" if event_type == "facial_id" else "EV0"
    if event_type == "emotion" and emotion_code:
        code = EmotionCode(emotion_code).value
    return f"{code}-{time.time_ns() // 1_000_000}-{secrets.token_hex(4)}"


@dataclass(kw_only=True)
class EventMetadata(Model):
    """Optional details of an event."""

    distance: NonNegative | None = None
    frames_tracked: PositiveCount | None = None
    inference_ms: Count | None = None
    intensity: Ratio | None = None
    duration_ms: Count | None = None
    face_bbox: list[int] | None = None


# Placeholder for a missing ID, which is generated once the event type is known.
_GENERATED = "<generated>"


@dataclass(kw_only=True)
class EventPayload(Model):
    """The fields that all events share. `image` is a JPEG in base64."""

    event_id: Id = _GENERATED
    device_id: Id
    user_id: Id
    event_type: Literal["facial_id", "emotion"]
    timestamp: datetime = field(default_factory=utc_now)
    image: str | None = field(default=None, repr=False)

    def __post_init__(self) -> None:
        if self.event_id == _GENERATED:
            self.event_id = generate_event_id(self.event_type, getattr(self, "emotion_code", None))

    def to_broker_json(self) -> dict[str, Any]:
        """Returns the event in the broker's format."""
        return self.model_dump(exclude_none=True) | {"timestamp": wire_time(self.timestamp), "image": self.image}


@dataclass(kw_only=True)
class FacialIdEvent(EventPayload):
    """A person was recognized."""

    event_type: Literal["facial_id"] = "facial_id"
    confidence: Ratio
    metadata: EventMetadata | None = None


@dataclass(kw_only=True)
class EmotionEvent(EventPayload):
    """A person showed an emotion."""

    event_type: Literal["emotion"] = "emotion"
    emotion_code: EmotionCode
    confidence: Ratio
    metadata: EventMetadata | None = None

    def to_broker_json(self) -> dict[str, Any]:
        """Returns the event in the broker's format."""
        return super().to_broker_json() | {"emotion_code": self.emotion_code.value}
