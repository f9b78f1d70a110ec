"""Forwards the Rust library's log records to the `umbel_edge` logger."""

import functools
import logging
import threading

from . import _native

logger = logging.getLogger(__package__)


@functools.cache
def forward() -> None:
    """Starts forwarding. Not called at import, because the command-line program has its own logger."""
    threading.Thread(target=_run, args=(_native.Log(),), name="umbel-edge-log", daemon=True).start()


def _run(log: _native.Log) -> None:
    while (record := log.next_record()) is not None:
        logger.log(record[0], "%s", record[1])
