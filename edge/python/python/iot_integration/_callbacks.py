"""Calls into the application."""

import logging
import threading
from collections.abc import Callable

logger = logging.getLogger(__package__)


def notify(callback: Callable[..., object] | None, *arguments: object) -> None:
    """Calls a callback, if there is one. What it raises is logged, and ends no thread of ours."""
    if callback is None:
        return
    try:
        callback(*arguments)
    except BaseException as error:
        # Only in the main thread do sys.exit() and Ctrl-C end the program.
        if not isinstance(error, Exception) and threading.current_thread() is threading.main_thread():
            raise
        logger.exception("the callback %s failed", getattr(callback, "__qualname__", type(callback).__name__))
