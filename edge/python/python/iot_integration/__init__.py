"""SDK for face-recognition devices: enrollments in SQLite, event validation, and delivery to the broker."""

from umbel_edge import __version__

from .config import ConfigError, load_config
from .db_manager import DatabaseManager
from .event_validator import EmotionEventValidator, EventValidator
from .image_utils import compress_image_for_event
from .iot_client import IoTClient, IoTClientConfig
from .schemas import (
    DeviceConfig,
    EmotionCode,
    EmotionEvent,
    EnrollmentRecord,
    EventMetadata,
    EventPayload,
    FacialIdEvent,
    SyncRequest,
    SyncResponse,
)
from .sync_manager import SyncManager, SyncManagerFactory

__all__ = [
    "ConfigError",
    "DatabaseManager",
    "DeviceConfig",
    "EmotionCode",
    "EmotionEvent",
    "EmotionEventValidator",
    "EnrollmentRecord",
    "EventMetadata",
    "EventPayload",
    "EventValidator",
    "FacialIdEvent",
    "IoTClient",
    "IoTClientConfig",
    "SyncManager",
    "SyncManagerFactory",
    "SyncRequest",
    "SyncResponse",
    "__version__",
    "compress_image_for_event",
    "load_config",
]
