"""How a device is doing."""

import json
import os
from dataclasses import dataclass, field
from typing import Any

from . import _native


@dataclass(frozen=True)
class Status:
    """What `umbel-edge status` shows: as text by `str`, and in `details` as its JSON has it."""

    details: dict[str, Any]
    problems: list[str]
    _text: str = field(repr=False)

    def __str__(self) -> str:
        return self._text

    @staticmethod
    def read(folder: str | os.PathLike[str]) -> "Status":
        """The status of a folder, whether or not a client runs on it."""
        return status_of(_native.read_status(folder))


def status_of(told: tuple[str, list[str], str]) -> Status:
    """The status that the crate gives."""
    details, problems, text = told
    return Status(json.loads(details), problems, text)
