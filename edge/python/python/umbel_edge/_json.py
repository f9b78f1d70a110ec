"""JSON serialization of application values."""

import dataclasses
import json
from collections.abc import Mapping
from datetime import datetime, timezone

from .errors import InvalidError


def dumps(value: object, *, nan_as_null: bool = False) -> str:
    """Serializes a value, including NumPy values, dataclasses and datetimes. A naive datetime is local time."""
    try:
        if nan_as_null:
            value = json.loads(json.dumps(value, default=_plain), parse_constant=lambda _: None)
        return json.dumps(value, default=_plain, allow_nan=False, separators=(",", ":"))
    except (TypeError, ValueError, RecursionError) as error:
        raise InvalidError(f"cannot serialize the value as JSON: {error}") from None


def _plain(value: object) -> object:
    if isinstance(value, datetime):
        return value.astimezone(timezone.utc).replace(tzinfo=None).isoformat() + "Z"
    if isinstance(value, Mapping):
        return dict(value)
    if dataclasses.is_dataclass(value) and not isinstance(value, type):
        return dataclasses.asdict(value)
    # Duck typing avoids importing NumPy in applications that do not use it.
    if callable(tolist := getattr(value, "tolist", None)):
        return tolist()
    raise TypeError(f"unsupported type {type(value).__name__}")
