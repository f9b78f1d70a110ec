"""Exceptions, with one class per cause. Each message suggests a remedy."""


class EdgeError(Exception):
    """Base class of this package's exceptions."""

    is_transient: bool = False
    """Whether the same call may succeed later."""


class InvalidError(EdgeError, ValueError):
    """An argument is invalid."""


class FileError(EdgeError, OSError):
    """A file cannot be read or written."""


class DiskFullError(FileError):
    """The disk is full."""


class QueueFullError(EdgeError):
    """The queue is full and rejects new entries."""


class DatabaseError(EdgeError):
    """The queue's database file cannot be used."""


class NotProvisionedError(EdgeError):
    """The folder has no certificate yet."""


class InUseError(EdgeError):
    """Another client runs on this folder."""


class PassphraseError(EdgeError):
    """The key is encrypted, and its secret is missing or wrong."""


class UnreachableError(EdgeError, ConnectionError):
    """The server is unreachable."""


class NotConnectedError(EdgeError, ConnectionError):
    """The call requires an MQTT connection, and the client is not connected."""


class UntrustedError(EdgeError):
    """The server's certificate is not trusted."""


class DeniedError(EdgeError):
    """The server does not accept the device's certificate or token."""


class RefusedError(EdgeError):
    """The server responded with an error."""

    status: int = 0
    """The HTTP status code, or its equivalent for an MQTT request."""
    retry_after: float | None = None
    """Seconds to wait before a retry, if the server specified them."""


class ProtocolError(EdgeError):
    """The server's response is malformed."""


class TimedOutError(EdgeError, TimeoutError):
    """The operation timed out."""
