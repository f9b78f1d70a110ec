"""The device at work."""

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

# Waits are cut into such pieces, between which Python acts on Ctrl-C.
_SLICE_SECONDS = 0.1
_EXIT_TIMEOUT_SECONDS = 3.0


class Client(Outbox):
    """Connects, delivers the queue, renews the certificate and calls handlers, all in the background.

    Give it its handlers, then use it in a `with`, or call `start` and `stop`. Any number of threads may use it, and no
    call holds the GIL while it waits. Durations are seconds.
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
        """A provisioned folder needs nothing more; `server`, `mqtt` and `ca` replace what stands in it.

        Another folder needs `server`, `device_id`, and a `token` or the files of a `certificate` and its key.
        Events leave when `batch_size` wait or the oldest has waited for `linger`. `backoff` is the first and the
        longest pause between attempts. A new configuration is kept if the health check passes for `healthy_for`
        on end, before `confirm_within` is over.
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
        """Applies a configuration: a new one, or the last good one to go back. It refuses by raising or with False.

        It is not called at each start: `configuration()` says what to start with.
        """
        self._register("configuration", handler)
        return handler

    def health_check(self, handler: HealthCheck) -> HealthCheck:
        """Says whether the application works with the configuration on trial: not if this raises or is False."""
        self._register("health", handler)
        return handler

    def on_command(self, handler: ExecutionHandler) -> ExecutionHandler:
        """Carries out a command, at most once. It has failed if this raises; a mapping is the result of a success."""
        self._register("command", handler)
        return handler

    def on_job(self, handler: ExecutionHandler) -> ExecutionHandler:
        """The same for a job."""
        self._register("job", handler)
        return handler

    def on_interrupted(self, handler: ExecutionHandler) -> ExecutionHandler:
        """Says what became of a command or job during which the process ended, by a reboot for instance."""
        self._register("interrupted", handler)
        return handler

    def on_delta(self, handler: DeltaHandler, *, shadow: str | None = None) -> DeltaHandler:
        """Is given what is desired and not reported in a shadow, when that changes and after each connect."""
        self._register("delta", handler, shadow)
        return handler

    def start(self) -> None:
        """Starts its threads. Needs no network."""
        if self._native is not None:
            return
        _log.forward()
        self._native = _native.Client(self.folder, self._options, list(self._handlers))
        self._process = os.getpid()
        self._stopped.clear()
        atexit.register(self._stop_at_exit)
        threading.Thread(target=dispatch, args=(self._native, self._handlers), name="umbel-edge", daemon=True).start()

    def stop(self, timeout: float | None = 30) -> None:
        """Disconnects, after the handlers that run. What waits stays on disk: `flush` first to have it delivered.

        Raises `TimedOutError` if a handler takes longer; the client then stops when that has returned.
        """
        native = self._native
        if native is None or self._process != os.getpid():
            return
        if isinstance(threading.current_thread(), HandlerThread):
            # The crate waits for this very handler.
            threading.Thread(target=self.stop, args=(None,), name="umbel-edge-stop", daemon=True).start()
            return
        _patiently(native.stop, timeout)
        atexit.unregister(self._stop_at_exit)
        self._native = None
        self._stopped.set()

    def wait(self, timeout: float | None = None) -> bool:
        """Waits until a handler or another thread has stopped the client, or for Ctrl-C. False after `timeout`."""
        return self._native is None or self._stopped.wait(timeout)

    @property
    def device_id(self) -> str:
        """The name of the device."""
        return self._running().device_id()

    @property
    def queue(self) -> Queue:
        """Its queue, for counters and dead letters."""
        path = self.folder / "data/pending_events.db"
        return Queue(path) if self._native is None else Queue._of(path, self._running().queue())

    def wait_connected(self, timeout: float | None = 30) -> None:
        """Waits for the MQTT connection, which shadows need, or raises `NotConnectedError` with the cause."""
        _patiently(self._running().wait_connected, timeout)

    def flush(self, timeout: float | None = 30) -> None:
        """Waits until the server has all that was queued, or raises `TimedOutError`."""
        _patiently(self._running().flush, timeout)

    def shadow(self, name: str | None = None) -> dict[str, Any] | None:
        """The whole document of the classic shadow or a named one, from the server; None if there is none."""
        document: dict[str, Any] | None = json.loads(self._running().shadow(name))
        return document

    def update_shadow(self, state: Mapping[str, object], *, name: str | None = None) -> dict[str, Any]:
        """Changes `reported` or `desired` now, and gives the server's answer. `report` works offline, too."""
        accepted: dict[str, Any] = json.loads(self._running().update_shadow(name, dumps(state)))
        return accepted

    def delete_shadow(self, name: str | None = None) -> None:
        """Deletes the classic shadow or a named one."""
        self._running().delete_shadow(name)

    def configuration(self) -> Configuration:
        """The configuration that the device runs."""
        return configuration_of(self._running().configuration())

    def renew(self) -> Identity:
        """Gets a new certificate now. The client does so by itself when two thirds of the old one's life are over."""
        return identity_of(self._running().renew())

    def request(self, method: str, path: str, body: object = None) -> _native.Response:
        """One request to the server's API as this device, with `body` as JSON. No status is an exception."""
        return self._running().request(method, path, None if body is None else dumps(body))

    def status(self) -> Status:
        """How the device is doing."""
        return status_of(self._running().status())

    def _push(self, items: list[Item]) -> list[str]:
        return self._running().push(items)

    def _register(self, hook: str, handler: Callable[..., object], shadow: str | None = None) -> None:
        if self._native is not None:
            raise RuntimeError("handlers are given before the client starts")
        if not callable(handler) or inspect.iscoroutinefunction(handler):
            raise TypeError("a handler is a plain function: it runs in a thread of its own")
        self._handlers[hook, shadow] = handler

    def _running(self) -> _native.Client:
        if self._native is None:
            raise NotConnectedError("the client does not run: use it in a `with`, or call start()")
        if self._process != os.getpid():
            raise NotConnectedError("the client runs in the process that this one was forked from: use a Queue here")
        return self._native

    def _stop_at_exit(self) -> None:
        # A handler that takes longer is cut as by a kill, which the next start makes good.
        if self._native is not None and self._process == os.getpid():
            with suppress(TimedOutError):
                self._native.stop(_EXIT_TIMEOUT_SECONDS)


def _patiently(wait: Callable[[float], None], timeout: float | None) -> None:
    deadline = time.monotonic() + (math.inf if timeout is None else timeout)
    while deadline - (began := time.monotonic()) > _SLICE_SECONDS:
        try:
            return wait(_SLICE_SECONDS)
        except (TimedOutError, NotConnectedError):
            # It did not wait, because that is of no use: the client has stopped, or speaks no MQTT.
            if time.monotonic() - began < _SLICE_SECONDS / 2:
                raise
    return wait(max(0, deadline - time.monotonic()))
