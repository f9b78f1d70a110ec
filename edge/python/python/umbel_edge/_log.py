"""Passes what the crate logs to the logger `umbel_edge`."""

import functools
import logging
import threading

from . import _native

logger = logging.getLogger(__package__)


@functools.cache
def forward() -> None:
    """Begins with it. Not at import: the command has a log of its own."""
    threading.Thread(target=_run, args=(_native.Log(),), name="umbel-edge-log", daemon=True).start()


def _run(log: _native.Log) -> None:
    while (record := log.next_record()) is not None:
        logger.log(record[0], "%s", record[1])
