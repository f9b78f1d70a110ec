"""Provisioning: obtaining a device certificate."""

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
    """The identity in a device's certificate. A client renews the certificate at `renew_at`."""

    device_id: str
    fingerprint: str
    not_before: datetime
    not_after: datetime
    renew_at: datetime


def identity_of(text: str) -> Identity:
    """Parses an identity from the Rust library's JSON."""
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
    """Obtains a certificate, and stores it in `folder` with its private key and the server addresses.

    The call is idempotent. It resumes an interrupted attempt, and does nothing for a provisioned folder unless `again`
    is set. `door` selects the provisioning method. `server` has the form `https://host:8444`, and `mqtt` the form
    `host:8883`. `secret` encrypts the stored key. `facts` holds the device's attributes, such as `device_type`.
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
