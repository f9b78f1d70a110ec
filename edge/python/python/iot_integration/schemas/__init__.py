"""Records on the wire and in the database. Their times are UTC without a zone; one with a zone is converted."""

from .db_schemas import DeviceConfig, EnrollmentRecord, LocalEventRecord
from .event_schemas import EmotionCode, EmotionEvent, EventMetadata, EventPayload, FacialIdEvent
from .sync_schemas import EnrollmentAddition, EnrollmentRemoval, SyncRequest, SyncResponse, SyncStatus

__all__ = [
    "DeviceConfig",
    "EmotionCode",
    "EmotionEvent",
    "EnrollmentAddition",
    "EnrollmentRecord",
    "EnrollmentRemoval",
    "EventMetadata",
    "EventPayload",
    "FacialIdEvent",
    "LocalEventRecord",
    "SyncRequest",
    "SyncResponse",
    "SyncStatus",
]
