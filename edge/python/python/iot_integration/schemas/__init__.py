"""Records for the API and the database. Their times are naive UTC datetimes; aware datetimes are converted."""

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
