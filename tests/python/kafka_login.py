"""Mutual TLS and SASL (PLAIN, SCRAM-SHA-512) in front of a Kafka broker that has neither, on loopback.

kafka_login.py PORT BROKER_PORT AUTHORITY_FOLDER
"""

import base64
import hashlib
import hmac
import os
import socket
import ssl
import struct
import sys
import threading
from collections.abc import Generator
from contextlib import suppress
from select import select

PASSWORD = b"open sesame"
API_VERSIONS, SASL_HANDSHAKE, SASL_AUTHENTICATE = 18, 17, 36
AUTHENTICATION_FAILED = 58

# Receives client messages and yields responses. Returns the final response, or None for a wrong password.
Exchange = Generator[bytes, bytes, bytes | None]


def plain() -> Exchange:
    said = yield b""
    return b"" if said.split(b"\0")[2] == PASSWORD else None


def scram() -> Exchange:
    """RFC 5802, section 3."""
    first = (yield b"").split(b",", 2)[2]
    salt = os.urandom(16)
    challenge = b"r=%sx,s=%s,i=4096" % (first.split(b",r=")[1], base64.b64encode(salt))
    final, proof = (yield challenge).split(b",p=")
    salted = hashlib.pbkdf2_hmac("sha512", PASSWORD, salt, 4096)
    transcript = b",".join([first, challenge, final])
    key = hmac.digest(salted, b"Client Key", "sha512")
    signature = hmac.digest(hashlib.sha512(key).digest(), transcript, "sha512")
    if base64.b64decode(proof) != bytes(a ^ b for a, b in zip(key, signature)):
        return None
    return b"v=" + base64.b64encode(hmac.digest(hmac.digest(salted, b"Server Key", "sha512"), transcript, "sha512"))


def exactly(source: socket.socket, count: int) -> bytes:
    got = b""
    while len(got) < count:
        if not (more := source.recv(count - len(got))):
            raise ConnectionError
        got += more
    return got


def receive(source: socket.socket) -> bytes:
    return exactly(source, int.from_bytes(exactly(source, 4)))


def sized(content: bytes, width: int = 4) -> bytes:
    return len(content).to_bytes(width) + content


def log_in(client: socket.socket, broker: socket.socket) -> bool:
    exchange = plain()
    while True:
        request = receive(client)
        key, version, correlation, name = struct.unpack_from(">hh4sh", request)
        body = request[10 + name :]
        if key == API_VERSIONS:
            broker.sendall(sized(request))
            client.sendall(sized(receive(broker)))
        elif key == SASL_HANDSHAKE:
            exchange = plain() if body[2:] == b"PLAIN" else scram()
            next(exchange)
            client.sendall(sized(correlation + struct.pack(">hi", 0, 1) + body))
        elif key == SASL_AUTHENTICATE and version == 1:
            try:
                answer, is_over = exchange.send(body[4:]), False
            except StopIteration as end:
                answer, is_over = end.value, True
            code, why = (AUTHENTICATION_FAILED, b"wrong password") if answer is None else (0, b"")
            client.sendall(sized(correlation + code.to_bytes(2) + sized(why, 2) + sized(answer or b"") + bytes(8)))
            if is_over:
                return answer is not None
        else:
            return False


def serve(connection: socket.socket, tls: ssl.SSLContext, broker_port: int) -> None:
    with suppress(OSError), tls.wrap_socket(connection, server_side=True) as client:
        with socket.create_connection(("127.0.0.1", broker_port)) as broker:
            if not log_in(client, broker):
                return
            while True:
                for source in [client] if client.pending() else select([client, broker], [], [])[0]:
                    (broker if source is client else client).sendall(sized(receive(source)))


def main() -> None:
    port, broker_port, folder = int(sys.argv[1]), int(sys.argv[2]), sys.argv[3]
    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    tls.load_cert_chain(f"{folder}/server.pem", f"{folder}/server.key")
    tls.load_verify_locations(f"{folder}/ca.pem")
    tls.verify_mode = ssl.CERT_REQUIRED
    with socket.create_server(("127.0.0.1", port)) as listener:
        while True:
            threading.Thread(target=serve, args=(listener.accept()[0], tls, broker_port), daemon=True).start()


main()
