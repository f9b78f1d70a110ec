"""The device client."""

import atexit
import inspect
import json
import math
import os
import threading
import time
from collections.abc import Callable, Mapping
from contextlib import suppress
from pathlib import Path
from types import TracebackType
from typing import Any, TypeVar

from . import _log, _native
from ._json import dumps
from ._native import Item, Secret
from .errors import NotConnectedError, TimedOutError
from .handlers import Configuration, Execution, Handlers, HandlerThread, Outcome, configuration_of, dispatch
from .provisioning import Identity, identity_of
from .queue import Limits, Outbox, Queue
from .status import Status, status_of

ConfigurationHandler = TypeVar("ConfigurationHandler", bound=Callable[[Configuration], bool | None])
HealthCheck = TypeVar("HealthCheck", bound=Callable[[], bool | None])
ExecutionHandler = TypeVar("ExecutionHandler", bound=Callable[[Execution], Outcome | Mapping[str, object] | None])
DeltaHandler = TypeVar("DeltaHandler", bound=Callable[[dict[str, Any]], object])

# Native waits last at most this long, so that Python can handle Ctrl-C between them.
_SLICE_SECONDS = 0.1
_EXIT_TIMEOUT_SECONDS = 3.0


class Client(Outbox):
    """Connects, delivers the queue, renews the certificate and calls handlers, all in the background.

    Register the handlers first. Then use the client in a `with` statement, or call `start` and `stop`. The client is
    thread-safe and releases the GIL while it waits. Durations are in seconds.
    """

    def __init__(
        self,
        folder: str | os.PathLike[str],
        *,
        secret: Secret | None = None,
        limits: Limits | None = None,
        server: str | None = None,
        mqtt: str | None = None,
        ca: str | os.PathLike[str] | None = None,
        use_mqtt: bool = True,
        device_id: str | None = None,
        token: str | None = None,
        certificate: tuple[str | os.PathLike[str], str | os.PathLike[str]] | None = None,
        timeout: float = 30,
        batch_size: int = 100,
        linger: float = 0,
        backoff: tuple[float, float] = (1, 120),
        confirm_within: float = 120,
        healthy_for: float = 10,
        configuration_shadow: str = "config",
    ) -> None:
        """Creates a client. For a provisioned folder, `server`, `mqtt` and `ca` override the stored settings.

        Any other folder requires `server`, `device_id`, and either `token` or `certificate` (certificate and key file).
        The client sends events when `batch_size` are queued, or when the oldest has waited for `linger`.
        `backoff` is the initial and the maximum delay between retries.
        The client keeps a new configuration if the health check passes continuously for `healthy_for`, within
        `confirm_within`. Otherwise it rolls back.
        """
        self.folder = Path(folder).absolute()
        self._options = {
            "secret": secret,
            "limits": limits,
            "server": server,
            "mqtt": mqtt,
            "ca": ca,
            "use_mqtt": use_mqtt,
            "device_id": device_id,
            "token": token,
            "certificate": certificate,
            "timeout": timeout,
            "batch_size": batch_size,
            "linger": linger,
            "backoff": backoff,
            "confirm_within": confirm_within,
            "healthy_for": healthy_for,
            "configuration_shadow": configuration_shadow,
        }
        self._handlers: Handlers = {}
        self._native: _native.Client | None = None
        self._process = os.getpid()
        self._stopped = threading.Event()

    def __enter__(self) -> "Client":
        self.start()
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self.stop()

    def on_configuration(self, handler: ConfigurationHandler) -> ConfigurationHandler:
        """Registers the handler that applies a new configuration, or the last good one during a rollback.

        To reject a configuration, raise an exception or return False. The handler is not called at every start:
        read the initial settings with `configuration()`.
        """
        self._register("configuration", handler)
        return handler

    def health_check(self, handler: HealthCheck) -> HealthCheck:
        """Registers the health check for new configurations. The check fails if it raises or returns False."""
        self._register("health", handler)
        return handler

    def on_command(self, handler: ExecutionHandler) -> ExecutionHandler:
        """Registers the command handler, which runs at most once per command.

        An exception fails the command. A returned mapping becomes the result of a successful command.
        """
        self._register("command", handler)
        return handler

    def on_job(self, handler: ExecutionHandler) -> ExecutionHandler:
        """Registers the job handler. It follows the same rules as `on_command`."""
        self._register("job", handler)
        return handler

    def on_interrupted(self, handler: ExecutionHandler) -> ExecutionHandler:
        """Registers the handler that returns the outcome of a command or job that a crash or reboot interrupted."""
        self._register("interrupted", handler)
        return handler

    def on_delta(self, handler: DeltaHandler, *, shadow: str | None = None) -> DeltaHandler:
        """Registers the handler that receives a shadow's delta, when the delta changes and after each connect."""
        self._register("delta", handler, shadow)
        return handler

    def start(self) -> None:
        """Starts the background threads. Works offline."""
        if self._native is not None:
            return
        _log.forward()
        self._native = _native.Client(self.folder, self._options, list(self._handlers))
        self._process = os.getpid()
        self._stopped.clear()
        atexit.register(self._stop_at_exit)
        threading.Thread(target=dispatch, args=(self._native, self._handlers), name="umbel-edge", daemon=True).start()

    def stop(self, timeout: float | None = 30) -> None:
        """Waits for running handlers, then disconnects. Queued entries stay on disk; call `flush` first to send them.

        Raises `TimedOutError` if a handler exceeds `timeout`. The client then stops when that handler returns.
        """
        native = self._native
        if native is None or self._process != os.getpid():
            return
        if isinstance(threading.current_thread(), HandlerThread):
            # Stopping waits for the calling handler, so doing it on this thread would deadlock.
            threading.Thread(target=self.stop, args=(None,), name="umbel-edge-stop", daemon=True).start()
            return
        _patiently(native.stop, timeout)
        atexit.unregister(self._stop_at_exit)
        self._native = None
        self._stopped.set()

    def wait(self, timeout: float | None = None) -> bool:
        """Blocks until a handler or another thread stops the client, or until Ctrl-C. Returns False on timeout."""
        return self._native is None or self._stopped.wait(timeout)

    @property
    def device_id(self) -> str:
        """The device ID."""
        return self._running().device_id()

    @property
    def queue(self) -> Queue:
        """The client's queue, which provides counters and dead letters."""
        path = self.folder / "data/pending_events.db"
        return Queue(path) if self._native is None else Queue._of(path, self._running().queue())

    def wait_connected(self, timeout: float | None = 30) -> None:
        """Waits for the MQTT connection, which shadows need, or raises `NotConnectedError` with the cause."""
        _patiently(self._running().wait_connected, timeout)

    def flush(self, timeout: float | None = 30) -> None:
        """Waits until the server has received all queued entries, or raises `TimedOutError`."""
        _patiently(self._running().flush, timeout)

    def shadow(self, name: str | None = None) -> dict[str, Any] | None:
        """Fetches the classic shadow, or the shadow `name`. Returns None if the shadow does not exist."""
        document: dict[str, Any] | None = json.loads(self._running().shadow(name))
        return document

    def update_shadow(self, state: Mapping[str, object], *, name: str | None = None) -> dict[str, Any]:
        """Updates `reported` or `desired` and returns the server's response. To update offline, use `report`."""
        accepted: dict[str, Any] = json.loads(self._running().update_shadow(name, dumps(state)))
        return accepted

    def delete_shadow(self, name: str | None = None) -> None:
        """Deletes the classic shadow or a named one."""
        self._running().delete_shadow(name)

    def configuration(self) -> Configuration:
        """Returns the configuration that the device currently uses."""
        return configuration_of(self._running().configuration())

    def renew(self) -> Identity:
        """Renews the certificate now. The client also renews it automatically after two thirds of its lifetime."""
        return identity_of(self._running().renew())

    def request(self, method: str, path: str, body: object = None) -> _native.Response:
        """Calls the HTTP API as this device, with `body` as JSON. An error status does not raise an exception."""
        return self._running().request(method, path, None if body is None else dumps(body))

    def status(self) -> Status:
        """Returns the status of the device."""
        return status_of(self._running().status())

    def _push(self, items: list[Item]) -> list[str]:
        return self._running().push(items)

    def _register(self, hook: str, handler: Callable[..., object], shadow: str | None = None) -> None:
        if self._native is not None:
            raise RuntimeError("cannot register a handler on a running client: register it before start()")
        if not callable(handler) or inspect.iscoroutinefunction(handler):
            raise TypeError("a handler must be a regular function, not a coroutine: it runs in its own thread")
        self._handlers[hook, shadow] = handler

    def _running(self) -> _native.Client:
        if self._native is None:
            raise NotConnectedError("the client is not running: use it in a `with` statement, or call start()")
        if self._process != os.getpid():
            raise NotConnectedError("the client belongs to the parent process: use a Queue in a forked process")
        return self._native

    def _stop_at_exit(self) -> None:
        # A slower handler is interrupted as in a crash, and the next start recovers from that.
        if self._native is not None and self._process == os.getpid():
            with suppress(TimedOutError):
                self._native.stop(_EXIT_TIMEOUT_SECONDS)


def _patiently(wait: Callable[[float], None], timeout: float | None) -> None:
    deadline = time.monotonic() + (math.inf if timeout is None else timeout)
    while deadline - (began := time.monotonic()) > _SLICE_SECONDS:
        try:
            return wait(_SLICE_SECONDS)
        except (TimedOutError, NotConnectedError):
            # An immediate failure is permanent: the client has stopped, or MQTT is disabled.
            if time.monotonic() - began < _SLICE_SECONDS / 2:
                raise
    return wait(max(0, deadline - time.monotonic()))
