"""The guides of the manual, as a reader follows them."""

import json
from collections.abc import Callable

from common import ROOT, code_blocks
from machine import eventually


def commands(page: str, text: str) -> str:
    """Return the first shell block of a page that contains `text`."""
    return next(
        block.code for block in code_blocks(ROOT / "docs" / page) if block.language == "sh" and text in block.code
    )


def assert_door_has_connected(run: Callable[[str], str]) -> None:
    """Check the last step of each guide, through a shell whose `umbel ctl` reaches the node."""
    eventually(lambda: json.loads(run("umbel ctl device get door-7 --output json"))["state"] in {"online", "offline"})
