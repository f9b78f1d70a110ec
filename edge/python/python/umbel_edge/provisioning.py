"""How a device gets its certificate."""

import json
import os
from collections.abc import Mapping
from dataclasses import dataclass
from datetime import datetime

from . import _log, _native
from ._json import dumps
from ._native import Door, Secret


@dataclass(frozen=True, kw_only=True)
class Identity:
    """Who a device is, by its certificate. A client renews it at `renew_at`."""

    device_id: str
    fingerprint: str
    not_before: datetime
    not_after: datetime
    renew_at: datetime


def identity_of(text: str) -> Identity:
    """The identity in the crate's JSON."""
    told = json.loads(text)
    times = ("not_before", "not_after", "renew_at")
    return Identity(
        device_id=told["device_id"],
        fingerprint=told["fingerprint"],
        **{name: datetime.fromisoformat(told[name].replace("Z", "+00:00")) for name in times},
    )


def provision(
    folder: str | os.PathLike[str],
    door: Door,
    *,
    device_id: str | None = None,
    server: str | None = None,
    mqtt: str | None = None,
    ca: str | os.PathLike[str] | None = None,
    secret: Secret | None = None,
    facts: Mapping[str, object] | None = None,
    again: bool = False,
) -> Identity:
    """Puts key, certificate and addresses into a folder. It may be called at each start.

    It goes on where an earlier call stopped, and does nothing if that was done, unless `again` is set. `server` is like
    `https://host:8444`, `mqtt` like `host:8883`. With a `secret` the key is stored encrypted. `facts` is what the
    device says of itself, such as `device_type`.
    """
    _log.forward()
    options = {
        "device_id": device_id,
        "server": server,
        "mqtt": mqtt,
        "ca": ca,
        "secret": secret,
        "facts": None if facts is None else dumps(facts),
        "again": again,
    }
    return identity_of(_native.provision(folder, door, options))
