"""JSON of what applications hold."""

import dataclasses
import json
from collections.abc import Mapping
from datetime import datetime, timezone

from .errors import InvalidError


def dumps(value: object, *, nan_as_null: bool = False) -> str:
    """JSON, also of numpy's scalars and arrays, dataclasses and times. A time without a zone is local, as in Python."""
    try:
        if nan_as_null:
            value = json.loads(json.dumps(value, default=_plain), parse_constant=lambda _: None)
        return json.dumps(value, default=_plain, allow_nan=False, separators=(",", ":"))
    except (TypeError, ValueError, RecursionError) as error:
        raise InvalidError(f"this cannot be sent as JSON: {error}") from None


def _plain(value: object) -> object:
    if isinstance(value, datetime):
        return value.astimezone(timezone.utc).replace(tzinfo=None).isoformat() + "Z"
    if isinstance(value, Mapping):
        return dict(value)
    if dataclasses.is_dataclass(value) and not isinstance(value, type):
        return dataclasses.asdict(value)
    # Whoever has no arrays does not pay for importing numpy.
    if callable(tolist := getattr(value, "tolist", None)):
        return tolist()
    raise TypeError(f"it holds {type(value).__name__}")
