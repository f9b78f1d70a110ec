"""What handlers are given and give back, and the threads in which they run."""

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
    """What the device should run. Before the first one, `version` is None and `body` is empty."""

    version: str | None
    body: dict[str, Any]


@dataclass(frozen=True)
class Execution:
    """One command or job. `document` is its `payload` as JSON, or None if that is no JSON."""

    id: str
    kind: Literal["command", "job"]
    document: Any
    payload: bytes = field(repr=False)


@dataclass(frozen=True)
class Outcome:
    """What became of an execution. Operators see `reason` and `details`."""

    status: Literal["succeeded", "failed", "rejected"]
    reason: str = ""
    details: Mapping[str, object] = field(default_factory=dict)

    @classmethod
    def succeeded(cls, /, **details: object) -> "Outcome":
        """It was done."""
        return cls("succeeded", "", details)

    @classmethod
    def failed(cls, reason: str, /, **details: object) -> "Outcome":
        """It was tried in vain."""
        return cls("failed", reason, details)

    @classmethod
    def rejected(cls, reason: str, /, **details: object) -> "Outcome":
        """It was not tried."""
        return cls("rejected", reason, details)


Handlers = dict[tuple[str, str | None], Callable[..., object]]
"""By the name of the hook, and for deltas that of the shadow."""


def configuration_of(text: str) -> Configuration:
    """The configuration in the crate's JSON."""
    told = json.loads(text)
    return Configuration(told["version"], told["body"])


class HandlerThread(threading.Thread):
    """Runs one handler, and answers the crate whatever the handler does."""

    def __init__(self, call: _native.Call, handler: Callable[..., object]) -> None:
        super().__init__(name=f"umbel-edge-{call.hook}", daemon=True)
        self._call = call
        self._handler = handler

    def run(self) -> None:
        """Turns what the handler returns or raises into an answer."""
        try:
            outcome = self._outcome()
            details = [(name, v if isinstance(v, str) else dumps(v)) for name, v in outcome.details.items()]
            self._call.answer(outcome.status, _text(outcome.reason), details)
        except BaseException as error:  # noqa: BLE001 - the crate waits for an answer, after sys.exit() too
            logger.exception("the handler for %s failed", self._call.hook)
            self._call.answer("failed", _text(f"{type(error).__name__}: {error}"), [])

    def _outcome(self) -> Outcome:
        call = self._call
        match call.hook:
            case "health":
                is_healthy = self._handler()
                return Outcome.succeeded() if is_healthy is None or is_healthy else Outcome.failed("it is not healthy")
            case "configuration":
                is_refused = self._handler(configuration_of(call.json)) is False
                return Outcome.failed("the application refused it") if is_refused else Outcome.succeeded()
            case "delta":
                self._handler(json.loads(call.json))
                return Outcome.succeeded()
        told = json.loads(call.json)
        result = self._handler(Execution(told["id"], told["kind"], told["document"], call.payload))
        if isinstance(result, Outcome):
            return result
        if result is None or isinstance(result, Mapping):
            return Outcome("succeeded", "", result or {})
        raise TypeError(f"a handler returns an Outcome, a mapping or None, not {type(result).__name__}")


def dispatch(client: _native.Client, handlers: Handlers) -> None:
    """Gives each call of the crate a thread, until the client has stopped.

    The crate's own threads never run Python: the interpreter could not end while one of them does.
    """
    while (call := client.next_call()) is not None:
        try:
            HandlerThread(call, handlers[call.hook, call.shadow]).start()
        except RuntimeError as error:
            call.answer("failed", f"its handler was not run: {error}", [])


def _text(reason: object) -> str:
    # Names of files that are no UTF-8 get into the texts of exceptions.
    return str(reason).encode(errors="replace").decode()
