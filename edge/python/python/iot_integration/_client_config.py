"""The settings of `IoTClient`."""

import hashlib
import os
import re
from dataclasses import dataclass, field
from pathlib import Path
from urllib.parse import urlsplit

from ._model import Count, Id, NonNegative, PositiveCount, convert
from .config import BatchSize, ConfigSource, Quality, Seconds, load_config

_HINTS = {
    "device_id": Id,
    "broker_url": str,
    "api_key": str | None,
    "max_retries": Count,
    "retry_backoff": NonNegative,
    "batch_size": BatchSize,
    "batch_timeout_ms": Count,
    "timeout_seconds": Seconds,
    "max_queue_size": Count,
    "compress_images": bool,
    "image_quality": Quality,
    "image_max_size_kb": PositiveCount,
    "image_max_dimension": PositiveCount,
    "max_queue_bytes": PositiveCount,
}


@dataclass
class IoTClientConfig:
    """The broker's address, credentials and delivery settings.

    `verify_ssl` can be the path of a CA bundle, like `ca_file`. If `max_queue_size` is 0, only the byte limit applies.
    """

    device_id: str
    broker_url: str
    api_key: str | None = field(default=None, repr=False)
    max_retries: int = 3
    retry_backoff: float = 0.5
    batch_size: int = 10
    batch_timeout_ms: int = 5000
    timeout_seconds: float = 30
    verify_ssl: bool | str | os.PathLike[str] = True
    max_queue_size: int = 1000
    compress_images: bool = True
    image_quality: int = 65
    image_max_size_kb: int = 50
    image_max_dimension: int = 320
    queue_path: str | os.PathLike[str] | None = None
    max_queue_bytes: int = 256 * 2**20
    ca_file: str | os.PathLike[str] | None = None
    cert_file: str | os.PathLike[str] | None = None
    key_file: str | os.PathLike[str] | None = None
    key_passphrase: str | None = field(default=None, repr=False)

    def __post_init__(self) -> None:
        for name, hint in _HINTS.items():
            setattr(self, name, convert(name, getattr(self, name), hint))
        self.broker_url = self.broker_url.strip()
        if not _is_base_url(self.broker_url):
            raise ValueError("broker_url: must have the form http(s)://HOST[:PORT][/PATH]")
        # A key that was read from a file often ends with a line break.
        self.api_key = (self.api_key or "").strip() or None
        if not re.fullmatch(r"[ -~]*", self.api_key or ""):
            raise ValueError("api_key: contains characters that are not valid in an HTTP header")
        if self.key_file and not self.cert_file:
            raise ValueError("key_file: requires cert_file")

    @classmethod
    def from_config(cls, config: ConfigSource) -> "IoTClientConfig":
        """Reads the settings from a configuration file."""
        settings = load_config(config)
        images, queue, connection = settings["image_compression"], settings["event_queue"], settings["connection"]
        return cls(
            device_id=settings["device_id"],
            broker_url=settings["broker_url"],
            api_key=settings["api_key"],
            max_retries=connection["max_retries"],
            retry_backoff=connection["retry_backoff"],
            batch_size=queue["batch_size"],
            batch_timeout_ms=queue["batch_timeout_ms"],
            timeout_seconds=connection["timeout_seconds"],
            verify_ssl=connection["verify_ssl"],
            max_queue_size=queue["max_size"],
            compress_images=images["enabled"],
            image_quality=images["quality"],
            image_max_size_kb=images["max_size_kb"],
            image_max_dimension=images["max_dimension"],
            queue_path=queue["path"],
            ca_file=connection["ca_file"],
            cert_file=connection["cert_file"],
            key_file=connection["key_file"],
        )

    @classmethod
    def from_folder(cls, folder: str | os.PathLike[str], key_passphrase: str | None = None) -> "IoTClientConfig":
        """Reads the device ID, broker URL and certificate from a provisioned folder."""
        folder = Path(folder).expanduser().absolute()
        settings = load_config(folder / "config/device_config.json")
        return cls(
            device_id=settings["device_id"],
            broker_url=settings["broker_url"],
            queue_path=folder / "data/face_events.db",
            ca_file=None if settings.get("broker_ca") == "system" else folder / "certs/ca_chain.pem",
            cert_file=folder / "certs/device.pem",
            key_file=folder / "certs/device.key",
            key_passphrase=key_passphrase,
        )

    def queue_file(self) -> Path:
        """Returns `queue_path`, or by default a file in the systemd or XDG state directory."""
        if self.queue_path:
            return Path(self.queue_path).expanduser().absolute()
        home = os.environ.get("STATE_DIRECTORY", "").partition(":")[0] or os.environ.get("XDG_STATE_HOME")
        # One file per broker, so that images queued for a test broker never reach another broker.
        digest = hashlib.sha256(f"{self.device_id} {self.broker_url.rstrip('/')}".encode()).hexdigest()
        name = re.sub(r"[^A-Za-z0-9_-]", "_", self.device_id)
        return Path(home or Path.home() / ".local/state") / "umbel-edge" / f"{name}-{digest[:12]}.db"


def _is_base_url(text: str) -> bool:
    try:
        url = urlsplit(text)
        has_host = bool(url.hostname) and url.port != 0 and "@" not in url.netloc
    except ValueError:
        return False
    return has_host and url.scheme in ("http", "https") and re.search(r"[^!-~]|[?#]", text) is None
