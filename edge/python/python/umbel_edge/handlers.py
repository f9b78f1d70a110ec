"""Arguments and results of handlers, and the threads that run them."""

import json
import threading
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from typing import Any, Literal

from . import _native
from ._json import dumps
from ._log import logger


@dataclass(frozen=True)
class Configuration:
    """A version of the device's settings. Until the first one arrives, `version` is None and `body` is empty."""

    version: str | None
    body: dict[str, Any]


@dataclass(frozen=True)
class Execution:
    """One command or job. `document` is the parsed `payload`, or None if the payload is not JSON."""

    id: str
    kind: Literal["command", "job"]
    document: Any
    payload: bytes = field(repr=False)


@dataclass(frozen=True)
class Outcome:
    """The result of a command or job. Operators see `reason` and `details`."""

    status: Literal["succeeded", "failed", "rejected"]
    reason: str = ""
    details: Mapping[str, object] = field(default_factory=dict)

    @classmethod
    def succeeded(cls, /, **details: object) -> "Outcome":
        """The execution succeeded."""
        return cls("succeeded", "", details)

    @classmethod
    def failed(cls, reason: str, /, **details: object) -> "Outcome":
        """The device attempted the execution, and it failed."""
        return cls("failed", reason, details)

    @classmethod
    def rejected(cls, reason: str, /, **details: object) -> "Outcome":
        """The device did not attempt the execution."""
        return cls("rejected", reason, details)


Handlers = dict[tuple[str, str | None], Callable[..., object]]
"""Handlers by hook name and, for deltas, by shadow name."""


def configuration_of(text: str) -> Configuration:
    """Parses a configuration from the Rust library's JSON."""
    told = json.loads(text)
    return Configuration(told["version"], told["body"])


class HandlerThread(threading.Thread):
    """Runs one handler. Always responds to the Rust library, even if the handler raises."""

    def __init__(self, call: _native.Call, handler: Callable[..., object]) -> None:
        super().__init__(name=f"umbel-edge-{call.hook}", daemon=True)
        self._call = call
        self._handler = handler

    def run(self) -> None:
        """Converts the handler's return value or exception to a response."""
        try:
            outcome = self._outcome()
            details = [(name, v if isinstance(v, str) else dumps(v)) for name, v in outcome.details.items()]
            self._call.answer(outcome.status, _text(outcome.reason), details)
        except BaseException as error:  # noqa: BLE001 - Rust waits for a response, even after sys.exit()
            logger.exception("the handler for %s failed", self._call.hook)
            self._call.answer("failed", _text(f"{type(error).__name__}: {error}"), [])

    def _outcome(self) -> Outcome:
        call = self._call
        match call.hook:
            case "health":
                is_healthy = self._handler()
                return (
                    Outcome.succeeded()
                    if is_healthy is None or is_healthy
                    else Outcome.failed("the health check failed")
                )
            case "configuration":
                is_refused = self._handler(configuration_of(call.json)) is False
                return (
                    Outcome.failed("the application rejected the configuration") if is_refused else Outcome.succeeded()
                )
            case "delta":
                self._handler(json.loads(call.json))
                return Outcome.succeeded()
        told = json.loads(call.json)
        result = self._handler(Execution(told["id"], told["kind"], told["document"], call.payload))
        if isinstance(result, Outcome):
            return result
        if result is None or isinstance(result, Mapping):
            return Outcome("succeeded", "", result or {})
        raise TypeError(f"a handler must return an Outcome, a mapping or None, not {type(result).__name__}")


def dispatch(client: _native.Client, handlers: Handlers) -> None:
    """Starts a thread for each callback from the Rust library, until the client stops.

    Rust threads never run Python code, because that would block the interpreter's shutdown.
    """
    while (call := client.next_call()) is not None:
        try:
            HandlerThread(call, handlers[call.hook, call.shadow]).start()
        except RuntimeError as error:
            call.answer("failed", f"cannot start a thread for the handler: {error}", [])


def _text(reason: object) -> str:
    # Exception messages can contain file names that are not valid UTF-8.
    return str(reason).encode(errors="replace").decode()
