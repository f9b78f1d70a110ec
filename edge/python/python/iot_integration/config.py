"""Loading of the configuration file. See `config_example.json` in this package for an example."""

import difflib
import json
import logging
import os
import re
from collections.abc import Mapping
from pathlib import Path
from typing import Annotated, Any, TypeAlias

from ._model import Count, Id, NonNegative, PositiveCount, Range, Ratio, convert

logger = logging.getLogger(__name__)

ConfigSource: TypeAlias = str | os.PathLike[str] | Mapping[str, Any]

Quality = Annotated[int, Range(1, 100)]
BatchSize = Annotated[int, Range(1, 1000)]
Seconds = Annotated[float, Range(0.001, 86_400)]
Minutes = Annotated[float, Range(0.001, 525_600)]

_REQUIRED = object()
# Marks a string as a path, relative to the folder of the configuration file.
_FILE = object()

# Each key with its type and its default.
_KEYS: dict[str, Any] = {
    "device_id": (Id, _REQUIRED),
    "broker_url": (str, _REQUIRED),
    "api_key": (str, None),
    "dev_mode": (bool, False),
    "db_path": (_FILE, None),
    "sync": {"interval_minutes": (Minutes, 15), "model": (str, "ArcFace")},
    "event_validation": {
        "confirmation_frames": (PositiveCount, 5),
        "consistency_threshold": (Ratio, 0.8),
        "cooldown_seconds": (NonNegative, 30),
        "distance_threshold": (NonNegative, 0.35),
    },
    "image_compression": {
        "enabled": (bool, True),
        "quality": (Quality, 65),
        "max_size_kb": (PositiveCount, 50),
        "max_dimension": (PositiveCount, 320),
    },
    "event_queue": {
        "max_size": (Count, 1000),
        "batch_size": (BatchSize, 10),
        "batch_timeout_ms": (Count, 5000),
        "path": (_FILE, None),
    },
    "connection": {
        "timeout_seconds": (Seconds, 30),
        "max_retries": (Count, 3),
        "retry_backoff": (NonNegative, 0.5),
        "verify_ssl": (bool, True),
        "ca_file": (_FILE, None),
        "cert_file": (_FILE, None),
        "key_file": (_FILE, None),
    },
}
# Keys that are also accepted at the top level, under their names in `DeviceConfig`.
_AT_TOP = {
    "sync.interval_minutes": "sync_interval_minutes",
    "event_validation.confirmation_frames": "confirmation_frames",
    "event_validation.consistency_threshold": "consistency_threshold",
    "event_validation.cooldown_seconds": "cooldown_seconds",
    "event_validation.distance_threshold": "distance_threshold",
    "image_compression.quality": "image_quality",
    "image_compression.max_size_kb": "image_max_size_kb",
}


class ConfigError(ValueError):
    """The configuration is invalid. The message names the file, the key and the cause."""


def load_config(config_path: ConfigSource) -> dict[str, Any]:
    """Loads and validates settings from a JSON file or a mapping, and fills in defaults.

    Keeps unknown keys for the application. Logs a warning if one looks like a misspelled setting.
    """
    is_file = not isinstance(config_path, Mapping)
    try:
        if isinstance(config_path, Mapping):
            return _section(config_path, _KEYS, "", Path(), {})
        path = Path(config_path).expanduser()
        return _section(_parse(path.read_bytes()), _KEYS, "", path.absolute().parent, {})
    except ValueError as error:
        raise ConfigError(f"{config_path}: {error}" if is_file else str(error)) from None


def _parse(data: bytes) -> object:
    try:
        # Given bytes, the parser detects UTF-8 or UTF-16 and skips a byte order mark.
        return json.loads(data, object_pairs_hook=_once_each)
    except UnicodeDecodeError as error:
        raise ValueError(f"byte {error.start} is neither UTF-8 nor UTF-16: save the file as UTF-8") from None
    except json.JSONDecodeError as error:
        raise ValueError(
            f"line {error.lineno}, column {error.colno}: {error.msg} "
            "(JSON requires straight double quotes, and allows no comments or trailing commas)"
        ) from None


def _once_each(pairs: list[tuple[str, object]]) -> dict[str, object]:
    members: dict[str, object] = {}
    for key, value in pairs:
        if key in members:
            raise ValueError(f"{key} is given twice")
        members[key] = value
    return members


def _section(
    given: object, keys: Mapping[str, Any], prefix: str, folder: Path, top: Mapping[str, Any]
) -> dict[str, Any]:
    if not isinstance(given, Mapping):
        raise ValueError(f"{prefix.rstrip('.') or 'the configuration'} must be an object")
    known = [*keys] if prefix else [*keys, *_AT_TOP.values()]
    spelt = {re.sub(r"[-_ ]", "", key): key for key in known}
    settings = _once_each([(spelt.get(re.sub(r"[-_ ]", "", str(k).lower()), str(k)), v) for k, v in given.items()])
    for unknown in settings.keys() - set(known):
        for meant in difflib.get_close_matches(str(unknown), known, n=1, cutoff=0.8):
            logger.warning("unknown setting %s%s: did you mean %s?", prefix, unknown, meant)
    for key, rule in keys.items():
        value = settings.get(key)
        if isinstance(rule, dict):
            settings[key] = _section({} if value is None else value, rule, f"{prefix}{key}.", folder, settings)
            continue
        settings[key] = _value(prefix + key, value, rule, folder)
        alias = _AT_TOP.get(prefix + key)
        if alias and top.get(alias) is not None:
            outer = _value(alias, top[alias], rule, folder)
            if value is None:
                settings[key] = outer
            elif outer != settings[key]:
                logger.warning("the setting %s is ignored: %s%s takes precedence", alias, prefix, key)
    return settings


def _value(name: str, value: object, rule: tuple[object, object], folder: Path) -> object:
    hint, default = rule
    if isinstance(value, str):
        value = value.strip() or None
    if value is None:
        if default is _REQUIRED:
            raise ValueError(f"{name} is missing")
        return default
    if hint is _FILE:
        return str(folder / Path(convert(name, value, str)).expanduser())
    if isinstance(value, str) and isinstance(default, (int, float)) and re.fullmatch(r"\d+,\d\d?|0,\d+", value):
        value = value.replace(",", ".")
    return convert(name, value, hint)
