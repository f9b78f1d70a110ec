"""Request and response of an enrollment sync."""

from dataclasses import dataclass, field
from datetime import datetime
from typing import Annotated

from .._model import Count, Model, Range, utc_now


@dataclass(kw_only=True)
class EnrollmentAddition(Model):
    """A new or changed person. `embedding` is float32, little-endian, in base64."""

    user_id: str
    embedding: str = field(repr=False)
    dim: Annotated[int, Range(128, 2048)]
    model: str
    detector: str | None = None
    display_name: str | None = field(default=None, repr=False)


@dataclass(kw_only=True)
class EnrollmentRemoval(Model):
    """A person who was removed."""

    user_id: str
    removed_at: datetime = field(default_factory=utc_now)


@dataclass(kw_only=True)
class SyncRequest(Model):
    """A device's sync request."""

    device_id: str
    since_version: Count = 0
    current_count: int | None = None
    model: str = "ArcFace"
    force_full_sync: bool = False


@dataclass(kw_only=True)
class SyncResponse(Model):
    """The changes since a version, or the whole list if `full_sync_required` is set."""

    sync_version: Annotated[int, Range(0, 2**63 - 1)]
    additions: list[EnrollmentAddition] = field(default_factory=list)
    removals: list[str] = field(default_factory=list)
    full_sync_required: bool = False
    total_enrolled: Count
    synced_at: datetime = field(default_factory=utc_now)
    checksum: str | None = None


@dataclass(kw_only=True)
class SyncStatus(Model):
    """The sync status of a device."""

    last_sync_version: int = 0
    last_sync_at: datetime | None = None
    local_count: int = 0
    pending_sync: bool = False
    sync_errors: int = 0
    last_error: str | None = None
