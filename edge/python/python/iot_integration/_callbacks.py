"""Invocation of application callbacks."""

import logging
import threading
from collections.abc import Callable

logger = logging.getLogger(__package__)


def notify(callback: Callable[..., object] | None, *arguments: object) -> None:
    """Calls an optional callback. Logs its exceptions, so that they do not end a background thread."""
    if callback is None:
        return
    try:
        callback(*arguments)
    except BaseException as error:
        # Only in the main thread do sys.exit() and Ctrl-C end the program.
        if not isinstance(error, Exception) and threading.current_thread() is threading.main_thread():
            raise
        logger.exception("the callback %s failed", getattr(callback, "__qualname__", type(callback).__name__))
