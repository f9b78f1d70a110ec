"""Dataclasses that convert their fields to the annotated types, such as from NumPy scalars and JSON strings."""

import dataclasses
import enum
import functools
import json
import math
import numbers
import os
import types
from collections.abc import Callable, Mapping
from datetime import datetime, timezone
from typing import Annotated, Any, Literal, TypeVar, Union, get_args, get_origin, get_type_hints

import numpy as np

M = TypeVar("M", bound="Model")


@dataclasses.dataclass(frozen=True)
class Range:
    """Inclusive bounds of an annotated number."""

    least: float
    most: float = math.inf

    def __call__(self, value: float) -> None:
        if not self.least <= value <= self.most:
            bounds = f"at least {self.least}" if self.most == math.inf else f"from {self.least} to {self.most}"
            raise ValueError(f"must be {bounds}, not {value}")


def _check_id(value: str) -> None:
    if not 1 <= len(value.encode()) <= 128 or any(c < " " or "\x7f" <= c <= "\x9f" for c in value):
        raise ValueError("must be 1 to 128 bytes without control characters")


Id = Annotated[str, _check_id]
Ratio = Annotated[float, Range(0, 1)]
Count = Annotated[int, Range(0)]
PositiveCount = Annotated[int, Range(1)]
NonNegative = Annotated[float, Range(0)]


def utc_now() -> datetime:
    """Returns the current time as a naive UTC datetime, which this package uses throughout."""
    return datetime.now(timezone.utc).replace(tzinfo=None)


def wire_time(time: datetime) -> str:
    """Formats a time for the broker."""
    return _to_datetime(time).isoformat() + "Z"


def _to_datetime(value: object) -> datetime:
    if isinstance(value, np.datetime64):
        value = value.astype("datetime64[us]").item()
    elif isinstance(value, str):
        value = datetime.fromisoformat(value.replace("Z", "+00:00"))
    elif isinstance(value, numbers.Real):
        value = datetime.fromtimestamp(float(value), timezone.utc)
    if not isinstance(value, datetime):
        raise ValueError(f"must be a time, not {type(value).__name__}")
    return value if value.tzinfo is None else value.astimezone(timezone.utc).replace(tzinfo=None)


def _to_float(value: Any) -> float:
    try:
        # The shortest digits of a float32: 0.28 stays 0.28 and does not become 0.2800000012.
        number = float(str(value) if isinstance(value, np.floating) else value)
    except (TypeError, ValueError):
        number = math.nan
    if isinstance(value, bool) or not math.isfinite(number):
        raise ValueError(f"must be a number, not {value!r}")
    return number


def _to_int(value: object) -> int:
    # Bounding boxes and millisecond durations often have fractions.
    is_whole = isinstance(value, (int, np.integer)) and not isinstance(value, bool)
    return int(str(value)) if is_whole else round(_to_float(value))


def _to_bool(value: object) -> bool:
    word = str(value).strip().lower()
    if word not in ("true", "yes", "on", "1", "false", "no", "off", "0"):
        raise ValueError(f"must be true or false, not {value!r}")
    return word in ("true", "yes", "on", "1")


def _to_str(value: object) -> str:
    if isinstance(value, enum.Enum):
        value = value.value
    if isinstance(value, bool) or not isinstance(value, (str, int, np.integer, os.PathLike)):
        raise ValueError(f"must be a string, not {type(value).__name__}")
    return str(value)


def _to_bytes(value: object) -> bytes:
    if not isinstance(value, (bytes, bytearray, memoryview)):
        raise ValueError(f"must be bytes, not {type(value).__name__}")
    return bytes(value)


_SCALARS: dict[object, Callable[[Any], object]] = {
    bool: _to_bool,
    bytes: _to_bytes,
    datetime: _to_datetime,
    float: _to_float,
    int: _to_int,
    str: _to_str,
}


def _convert(value: Any, hint: Any) -> Any:
    origin, arguments = get_origin(hint), get_args(hint)
    if origin is Annotated:
        value = _convert(value, arguments[0])
        for check in arguments[1:]:
            check(value)
        return value
    if origin in (Union, types.UnionType):
        return None if value is None else _convert(value, arguments[0])
    if origin is Literal:
        if value not in arguments:
            raise ValueError(f"must be one of {', '.join(arguments)}, not {value!r}")
        return value
    if origin is list:
        if not isinstance(value, (list, tuple, np.ndarray)):
            raise ValueError(f"must be a list, not {type(value).__name__}")
        return [_convert(item, arguments[0]) for item in value]
    if hint in _SCALARS:
        return _SCALARS[hint](value)
    return hint.model_validate(value) if issubclass(hint, Model) else hint(value)


def convert(name: str, value: object, hint: object) -> Any:
    """Converts a value to its annotated type, or raises a `ValueError` that names the field."""
    try:
        return _convert(value, hint)
    except (ValueError, OverflowError) as error:
        raise ValueError(f"{name}: {error}") from None


_hints: Callable[[type], dict[str, Any]] = functools.cache(functools.partial(get_type_hints, include_extras=True))


def _plain(value: object) -> str:
    return wire_time(value) if isinstance(value, datetime) else _to_bytes(value).hex()


@dataclasses.dataclass(kw_only=True)
class Model:
    """Base class of records, with pydantic-compatible methods."""

    def __setattr__(self, name: str, value: object) -> None:
        hint = _hints(type(self)).get(name)
        super().__setattr__(name, value if hint is None else convert(name, value, hint))

    @classmethod
    def model_validate(cls: type[M], members: object) -> M:
        """Creates a record from a mapping. Ignores unknown fields."""
        if isinstance(members, cls):
            return members
        if not isinstance(members, Mapping):
            raise ValueError(f"must be an object, not {type(members).__name__}")
        fields = dataclasses.fields(cls)
        for field in fields:
            if field.default is field.default_factory is dataclasses.MISSING and field.name not in members:
                raise ValueError(f"{field.name} is missing")
        return cls(**{field.name: members[field.name] for field in fields if field.name in members})

    def model_dump(self, *, exclude_none: bool = False) -> dict[str, Any]:
        """Returns the fields as a dictionary."""
        return dataclasses.asdict(
            self, dict_factory=lambda pairs: {k: v for k, v in pairs if v is not None or not exclude_none}
        )

    def model_dump_json(self, *, exclude_none: bool = False) -> str:
        """Returns the fields as JSON, with bytes in hexadecimal."""
        return json.dumps(self.model_dump(exclude_none=exclude_none), default=_plain)

    dict = model_dump
    json = model_dump_json
