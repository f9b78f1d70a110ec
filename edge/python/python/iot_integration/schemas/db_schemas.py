"""The tables of the database, and their rows. Deployed databases have exactly these columns, in this order."""

from dataclasses import dataclass, field
from datetime import datetime

from numpy.typing import ArrayLike

from .. import _embeddings
from .._model import Model, utc_now

_ROW_ID = "id INTEGER PRIMARY KEY AUTOINCREMENT"
_CREATED = "created_at TEXT NOT NULL"
_EVENT = (
    "event_id TEXT UNIQUE NOT NULL, device_id TEXT NOT NULL, user_id TEXT NOT NULL, event_type TEXT NOT NULL, "
    "emotion_code TEXT, confidence REAL, distance REAL, timestamp TEXT NOT NULL, image_path TEXT"
)
_TABLES = {
    "enrolled_users": (
        f"{_ROW_ID}, user_id TEXT UNIQUE NOT NULL, display_name TEXT, model TEXT NOT NULL, detector TEXT, "
        "embedding BLOB NOT NULL, embedding_dim INTEGER NOT NULL, sync_version INTEGER DEFAULT 0, synced_at TEXT, "
        f"{_CREATED}"
    ),
    "device_config": "key TEXT PRIMARY KEY, value TEXT NOT NULL, updated_at TEXT NOT NULL",
    "local_events": (
        f"{_ROW_ID}, {_EVENT}, metadata TEXT, transmitted INTEGER DEFAULT 0, transmitted_at TEXT, {_CREATED}"
    ),
    "archive_events": (
        f"{_ROW_ID}, {_EVENT}, video_clip_path TEXT, metadata TEXT, frames_count INTEGER, duration_ms INTEGER, "
        f"{_CREATED}"
    ),
}
_INDEXES = {
    "idx_enrolled_user_id": "enrolled_users(user_id)",
    "idx_enrolled_sync_version": "enrolled_users(sync_version)",
    "idx_events_timestamp": "local_events(timestamp)",
    "idx_events_user_id": "local_events(user_id)",
    "idx_events_transmitted": "local_events(transmitted)",
}

SCHEMA = [f"CREATE TABLE IF NOT EXISTS {name} ({columns})" for name, columns in _TABLES.items()] + [
    f"CREATE INDEX IF NOT EXISTS {name} ON {columns}" for name, columns in _INDEXES.items()
]


@dataclass(kw_only=True)
class EnrollmentRecord(Model):
    """A row of `enrolled_users`."""

    id: int | None = None
    user_id: str
    display_name: str | None = field(default=None, repr=False)
    model: str
    detector: str | None = None
    embedding: bytes = field(repr=False)
    embedding_dim: int
    sync_version: int = 0
    synced_at: datetime | None = None
    created_at: datetime = field(default_factory=utc_now)

    @classmethod
    def from_numpy(
        cls,
        user_id: str,
        embedding: ArrayLike,
        model: str,
        detector: str | None = None,
        display_name: str | None = None,
        sync_version: int = 0,
    ) -> "EnrollmentRecord":
        """Creates a record from a vector of any real type."""
        data = _embeddings.to_bytes(embedding)
        return cls(
            user_id=user_id,
            display_name=display_name,
            model=model,
            detector=detector,
            embedding=data,
            embedding_dim=len(data) // 4,
            sync_version=sync_version,
            synced_at=utc_now(),
        )

    def get_embedding_array(self) -> _embeddings.Embedding:
        """Returns the embedding as a vector."""
        return _embeddings.from_bytes(self.embedding)


@dataclass(kw_only=True)
class DeviceConfig(Model):
    """The settings that are stored in `device_config`."""

    device_id: str
    broker_url: str
    sync_interval_minutes: int = 15
    last_sync_version: int = 0
    last_sync_at: datetime | None = None
    dev_mode: bool = False
    confirmation_frames: int = 5
    consistency_threshold: float = 0.8
    cooldown_seconds: int = 30
    image_quality: int = 65
    image_max_size_kb: int = 50

    def to_dict(self) -> dict[str, str]:
        """Returns each setting as the string that is stored."""
        texts = {key: str(value) for key, value in self.model_dump().items()}
        last_sync_at = self.last_sync_at.isoformat() if self.last_sync_at else ""
        return texts | {"last_sync_at": last_sync_at, "dev_mode": str(int(self.dev_mode))}


@dataclass(kw_only=True)
class LocalEventRecord(Model):
    """A row of `local_events`, the application's own history. `metadata` is JSON."""

    id: int | None = None
    event_id: str
    device_id: str
    user_id: str
    event_type: str
    emotion_code: str | None = None
    confidence: float | None = None
    distance: float | None = None
    timestamp: datetime = field(default_factory=utc_now)
    image_path: str | None = None
    metadata: str | None = None
    transmitted: bool = False
    transmitted_at: datetime | None = None
    created_at: datetime = field(default_factory=utc_now)
