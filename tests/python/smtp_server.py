"""A real SMTP server on loopback that requires authentication and defers the first message.

It offers STARTTLS on one port and TLS on another. Arguments: certificate, key, folder. It writes `ports.json` to the
folder, and `mail-N.json` for each message as parsed by Python.
"""

import asyncio
import email
import email.policy
import json
import ssl
import sys
from pathlib import Path

from aiosmtpd.smtp import SMTP, AuthResult, Envelope, LoginPassword, Session


def write(path: Path, value: object) -> None:
    draft = path.with_suffix(".draft")
    draft.write_text(json.dumps(value))
    draft.rename(path)


class Handler:
    def __init__(self, folder: Path) -> None:
        self.folder = folder
        self.count = 0

    async def handle_RCPT(self, _server: SMTP, _session: Session, envelope: Envelope, address: str, _options: list[str]) -> str:
        if address.startswith("gone@"):
            return "550 5.1.1 user unknown"
        envelope.rcpt_tos.append(address)
        return "250 OK"

    async def handle_DATA(self, _server: SMTP, session: Session, envelope: Envelope) -> str:
        self.count += 1
        if self.count == 1:
            return "451 4.7.1 greylisted"
        mail = email.message_from_bytes(envelope.original_content, policy=email.policy.default)
        headers = {name.lower(): str(value) for name, value in mail.items()}
        seen = {"greeting": session.host_name, "to": envelope.rcpt_tos, "headers": headers, "text": mail.get_content()}
        write(self.folder / f"mail-{self.count - 1}.json", seen)
        return "250 OK"


def authenticate(_server: SMTP, _session: Session, _envelope: Envelope, _mechanism: str, said: LoginPassword) -> AuthResult:
    return AuthResult(success=tuple(said) == (b"umbel", b"mail-secret"), handled=False)


async def serve(certificate: str, key: str, folder: Path) -> None:
    tls = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH)
    tls.load_cert_chain(certificate, key)
    handler, loop = Handler(folder), asyncio.get_running_loop()
    common = {"hostname": "localhost", "authenticator": authenticate, "auth_required": True}
    servers = {
        "starttls": await loop.create_server(lambda: SMTP(handler, tls_context=tls, require_starttls=True, **common), "127.0.0.1", 0),
        "implicit": await loop.create_server(lambda: SMTP(handler, auth_require_tls=False, **common), "127.0.0.1", 0, ssl=tls),
    }
    write(folder / "ports.json", {way: server.sockets[0].getsockname()[1] for way, server in servers.items()})
    await asyncio.Event().wait()


asyncio.run(serve(sys.argv[1], sys.argv[2], Path(sys.argv[3])))
