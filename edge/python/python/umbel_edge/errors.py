"""One exception for each cause. Its text says what helps."""


class EdgeError(Exception):
    """The base of them all."""

    is_transient: bool = False
    """Whether the same call may succeed later."""


class InvalidError(EdgeError, ValueError):
    """An argument cannot be used."""


class FileError(EdgeError, OSError):
    """A file cannot be read or written."""


class DiskFullError(FileError):
    """The disk has no room."""


class QueueFullError(EdgeError):
    """The queue is at its limit and refuses what is new."""


class DatabaseError(EdgeError):
    """The file of the queue cannot be used."""


class NotProvisionedError(EdgeError):
    """The folder has no certificate yet."""


class InUseError(EdgeError):
    """Another client runs on this folder."""


class PassphraseError(EdgeError):
    """The key is encrypted, and its secret is missing or wrong."""


class UnreachableError(EdgeError, ConnectionError):
    """The server does not answer."""


class NotConnectedError(EdgeError, ConnectionError):
    """This needs the MQTT connection, and there is none now."""


class UntrustedError(EdgeError):
    """The server's certificate is not trusted."""


class DeniedError(EdgeError):
    """The server does not accept the device's certificate or token."""


class RefusedError(EdgeError):
    """The server answered with an error."""

    status: int = 0
    """The status, as HTTP numbers them."""
    retry_after: float | None = None
    """Seconds after which the server wants to be asked again."""


class ProtocolError(EdgeError):
    """The server's answer is not understood."""


class TimedOutError(EdgeError, TimeoutError):
    """What was waited for did not come in time."""
