"""Certificates like those of AWS, and an HTTP server for authorizers."""

import datetime
import json
import threading
import time
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from types import SimpleNamespace

from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec

PEM = serialization.Encoding.PEM
# SDK v1 reads the region from the host name, and rejects names of another form.
V1_WEBSOCKET_HOST = "umbel.iot.any.amazonaws.test"


def eventually(probe):
    deadline = time.monotonic() + 60
    while not (result := probe()):
        assert time.monotonic() < deadline, "timed out"
        time.sleep(0.05)
    return result


def certificate(folder, subject="CN=AWS IoT Certificate", issuer=None, days=9000):
    """Signs a certificate with a key that is then discarded."""
    key, now = ec.generate_private_key(ec.SECP256R1()), datetime.datetime.now(datetime.UTC)
    signed = (
        x509.CertificateBuilder(
            issuer or x509.Name.from_rfc4514_string("OU=Discarded"),
            x509.Name.from_rfc4514_string(subject),
            key.public_key(),
            x509.random_serial_number(),
        )
        .not_valid_before(now - datetime.timedelta(days=1))
        .not_valid_after(now + datetime.timedelta(days=days))
    )
    signed = signed.sign(ec.generate_private_key(ec.SECP256R1()), hashes.SHA256())
    fingerprint = signed.fingerprint(hashes.SHA256()).hex()
    (file := folder / f"{fingerprint}.pem").write_bytes(signed.public_bytes(PEM))
    file.with_suffix(".key").write_bytes(
        key.private_bytes(PEM, serialization.PrivateFormat.TraditionalOpenSSL, serialization.NoEncryption())
    )
    return SimpleNamespace(id=fingerprint, pem=file.read_text(), files=(str(file), str(file.with_suffix(".key"))))


def statement(actions, resource, effect="Allow", **condition):
    fields = {
        "Effect": effect,
        "Action": [f"iot:{action}" for action in actions.split()],
        "Resource": f"arn:aws:iot:eu-central-1:123456789012:{resource}",
    }
    return fields | ({"Condition": condition} if condition else {})


def policy(*statements):
    return {"Version": "2012-10-17", "Statement": statements}


def serve(respond):
    """Serves `respond`, which maps a JSON request to a status and a body. Returns the URL and the requests."""
    requests = []

    class Handler(BaseHTTPRequestHandler):
        def do_POST(self):
            request = json.loads(self.rfile.read(int(self.headers.get("content-length", 0))) or "null")
            requests.append(request)
            status, body = respond(request)
            self.send_response(status)
            self.end_headers()
            self.wfile.write(json.dumps(body).encode())

        def do_GET(self):
            self.do_POST()

    server = ThreadingHTTPServer(("127.0.0.1", 0), Handler)
    threading.Thread(target=server.serve_forever, daemon=True).start()
    return f"http://127.0.0.1:{server.server_port}/", requests
