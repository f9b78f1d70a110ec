"""The status of a device."""

import json
import os
from dataclasses import dataclass, field
from typing import Any

from . import _native


@dataclass(frozen=True)
class Status:
    """The output of `umbel-edge status`. `str()` returns the text, and `details` holds the JSON."""

    details: dict[str, Any]
    problems: list[str]
    _text: str = field(repr=False)

    def __str__(self) -> str:
        return self._text

    @staticmethod
    def read(folder: str | os.PathLike[str]) -> "Status":
        """Reads the status from a folder, whether or not a client runs on it."""
        return status_of(_native.read_status(folder))


def status_of(told: tuple[str, list[str], str]) -> Status:
    """Converts the Rust library's status."""
    details, problems, text = told
    return Status(json.loads(details), problems, text)
