"""Device SDK for Umbel. Call `provision` once, then run a `Client` on the device's folder."""

from ._native import VERSION, Door, Entry, Response, Secret
from .client import Client
from .errors import (
    DatabaseError,
    DeniedError,
    DiskFullError,
    EdgeError,
    FileError,
    InUseError,
    InvalidError,
    NotConnectedError,
    NotProvisionedError,
    PassphraseError,
    ProtocolError,
    QueueFullError,
    RefusedError,
    TimedOutError,
    UnreachableError,
    UntrustedError,
)
from .handlers import Configuration, Execution, Outcome
from .provisioning import Identity, provision
from .queue import DeadLetter, Limits, Queue, QueueStats
from .status import Status

__version__: str = VERSION

__all__ = [
    "Client",
    "Configuration",
    "DatabaseError",
    "DeadLetter",
    "DeniedError",
    "DiskFullError",
    "Door",
    "EdgeError",
    "Entry",
    "Execution",
    "FileError",
    "Identity",
    "InUseError",
    "InvalidError",
    "Limits",
    "NotConnectedError",
    "NotProvisionedError",
    "Outcome",
    "PassphraseError",
    "ProtocolError",
    "Queue",
    "QueueFullError",
    "QueueStats",
    "RefusedError",
    "Response",
    "Secret",
    "Status",
    "TimedOutError",
    "UnreachableError",
    "UntrustedError",
    "__version__",
    "provision",
]
