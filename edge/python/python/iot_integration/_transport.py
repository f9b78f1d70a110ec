"""HTTP transport to the broker."""

import http.client
import json
import os
import ssl
import time
import urllib.error
import urllib.request
from datetime import datetime, timezone
from email.utils import parsedate_to_datetime
from pathlib import Path
from typing import Any
from urllib.parse import quote

from umbel_edge import __version__

from ._client_config import IoTClientConfig

# A full sync of 20,000 people with 2,048 numbers each.
_ANSWER_BYTES_MAX = 256 * 2**20
_RETRIED = (408, 429, 500, 502, 503, 504)


class BrokerError(Exception):
    """A request failed. `status` is None if the broker did not respond."""

    def __init__(self, reason: str, status: int | None = None, code: object = None, retry_after: float = 0) -> None:
        super().__init__(reason)
        self.status = status
        self.code = code
        self.retry_after = retry_after


class Transport:
    """Sends requests with the device's API key or certificate. Never follows redirects, which could leak the key."""

    def __init__(self, config: IoTClientConfig) -> None:
        self.config = config
        self._context: tuple[object, ssl.SSLContext] | None = None

    def request(self, path: str, body: bytes | None = None, timeout: float | None = None) -> dict[str, Any]:
        """Sends one GET, or one POST with a JSON body. The response must be a JSON object or empty."""
        config = self.config
        headers = {
            "Content-Type": "application/json",
            "User-Agent": f"umbel-edge-python/{__version__}",
            "X-Device-ID": quote(config.device_id, safe=":@"),
        }
        if config.api_key:
            headers["Authorization"] = f"Bearer {config.api_key}"
        request = urllib.request.Request(config.broker_url.rstrip("/") + path, body, headers)  # noqa: S310 - checked
        try:
            with self._opener(request.type).open(request, timeout=timeout or config.timeout_seconds) as response:
                content = bytearray()
                while len(content) <= _ANSWER_BYTES_MAX and (part := response.read(2**16)):
                    content += part
                if response.length or len(content) > _ANSWER_BYTES_MAX:
                    raise BrokerError(f"the response from {config.broker_url} is truncated or exceeds 256 MiB")
        except (OSError, http.client.HTTPException) as error:
            raise BrokerError(f"{config.broker_url}: {_cause(error)}") from None

        answer = _object(content)
        if answer is None and 200 <= response.status < 300:
            reason = f"the response from {config.broker_url} is not JSON: check for a captive portal or proxy"
            raise BrokerError(reason, response.status)
        answer = answer or {}
        if not 200 <= response.status < 300 or (answer.get("success") is False and not answer.get("errors")):
            said = answer.get("error") or answer.get("detail") or answer.get("message") or response.reason
            reason = f"{config.broker_url} returned {response.status}: {str(said)[:500]}"
            raise BrokerError(reason, response.status, answer.get("code"), _seconds(response.headers["Retry-After"]))
        return answer

    def request_with_retries(
        self, path: str, body: bytes | None = None, timeout: float | None = None
    ) -> dict[str, Any]:
        """Retries while the broker is busy or unreachable: immediately, then after 2, 4, ... times `retry_backoff`."""
        for attempt in range(self.config.max_retries):
            try:
                return self.request(path, body, timeout)
            except BrokerError as error:
                if error.status not in (None, *_RETRIED):
                    raise
                backoff = self.config.retry_backoff * 2 ** min(attempt, 20) if attempt else 0
                time.sleep(min(error.retry_after or backoff, self.config.timeout_seconds))
        return self.request(path, body, timeout)

    def _opener(self, scheme: str) -> urllib.request.OpenerDirector:
        opener = urllib.request.OpenerDirector()
        opener.add_handler(urllib.request.ProxyHandler())
        opener.add_handler(urllib.request.HTTPHandler())
        if scheme == "https":
            opener.add_handler(urllib.request.HTTPSHandler(context=self._tls()))
        return opener

    def _tls(self) -> ssl.SSLContext:
        # A renewed certificate is used from the next request on.
        files = (self.config.ca_file, self.config.cert_file, self.config.key_file)
        changed_at = [Path(file).stat().st_mtime_ns for file in files if file]
        if self._context is None or self._context[0] != changed_at:
            self._context = changed_at, self._new_context()
        return self._context[1]

    def _new_context(self) -> ssl.SSLContext:
        config = self.config
        named = config.verify_ssl if isinstance(config.verify_ssl, (str, os.PathLike)) else None
        authorities = config.ca_file or named or os.environ.get("REQUESTS_CA_BUNDLE")
        try:
            context = ssl.create_default_context(cafile=authorities)
        except OSError as error:
            raise BrokerError(f"cannot read the CA certificates in {authorities}: {error}") from None
        if not config.verify_ssl:
            context.check_hostname = False
            context.verify_mode = ssl.CERT_NONE
        if config.cert_file:
            try:
                # Without any passphrase, OpenSSL would prompt on the terminal.
                context.load_cert_chain(config.cert_file, config.key_file, config.key_passphrase or "")
            except OSError as error:
                reason = f"cannot load {config.cert_file} and its key (check the files and key_passphrase): {error}"
                raise BrokerError(reason) from None
        return context


def _cause(error: Exception) -> str:
    cause = error.reason if isinstance(error, urllib.error.URLError) else error
    if isinstance(cause, ssl.SSLCertVerificationError):
        return f"the server certificate is not trusted ({cause.verify_message}): set ca_file to its CA certificate"
    return str(cause) or type(cause).__name__


def _object(content: bytearray) -> dict[str, Any] | None:
    if not content:
        return {}
    try:
        value = json.loads(content)
    except (ValueError, RecursionError):
        return None
    return value if isinstance(value, dict) else None


def _seconds(retry_after: str | None) -> float:
    if not retry_after:
        return 0
    try:
        if retry_after.strip().isdigit():
            return float(retry_after)
        return max(0, (parsedate_to_datetime(retry_after) - datetime.now(timezone.utc)).total_seconds())
    except (TypeError, ValueError):
        return 0
