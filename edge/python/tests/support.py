"""Test helpers: real nodes, an interruptible TCP relay, and a mock broker."""

import json
import os
import signal
import socket
import subprocess
import sys
import textwrap
import threading
import time
import urllib.error
import urllib.request
from collections.abc import Callable
from contextlib import suppress
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any, TypeVar

T = TypeVar("T")

PATIENCE = 60
UMBEL = os.environ.get("UMBEL", str(Path(__file__).parents[3] / "target/debug/umbel"))


def eventually(why: str, state: Callable[[], T | None]) -> T:
    deadline = time.monotonic() + PATIENCE
    while not (value := state()):
        assert time.monotonic() < deadline, f"never: {why}"
        time.sleep(0.05)
    return value


def run(*command: object, stdin: str = "") -> str:
    done = subprocess.run(list(map(str, command)), input=stdin, capture_output=True, text=True, check=False)
    assert done.returncode == 0, f"{command}: {done.stdout}{done.stderr}"
    return done.stdout


class Program:
    """A Python subprocess."""

    def __init__(self, source: str, *arguments: object) -> None:
        command = [sys.executable, "-I", "-u", "-c", textwrap.dedent(source), *map(str, arguments)]
        pipe = subprocess.PIPE
        self.process = subprocess.Popen(command, stdin=pipe, stdout=pipe, stderr=pipe, text=True)

    def __enter__(self) -> "Program":
        return self

    def __exit__(self, *_: object) -> None:
        self.kill()

    def tell(self, line: str) -> None:
        print(line, file=self.process.stdin, flush=True)

    def line(self) -> str:
        line = self.process.stdout.readline()
        assert line, self.process.stderr.read()
        return line.strip()

    def ended(self) -> tuple[int, str]:
        _, errors = self.process.communicate(timeout=PATIENCE)
        return self.process.returncode, errors

    def kill(self) -> None:
        if self.process.returncode is None:
            self.process.kill()
            self.process.communicate()


class Node:
    """`umbel dev`, with one node or several."""

    def __init__(self, folder: Path, nodes: int = 1) -> None:
        folder.mkdir(exist_ok=True)
        self.data = folder / "data"
        ports = folder / "ports.json"
        command = [UMBEL, "dev", "--any-port", "--data", self.data, "--ports-file", ports, "--nodes", str(nodes)]
        # Few shards, so that a busy machine starts them quickly.
        settings = os.environ | {"UMBEL__CLUSTER__SHARDS": "6"}
        self.at: dict[str, Any] = {}
        with (folder / "log").open("w") as log:
            self.process = subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=log, stderr=log, env=settings)
        try:
            eventually("the node listens", lambda: ports.exists() or self.process.poll() is not None)
            assert ports.exists(), (folder / "log").read_text()
        except BaseException:
            self.close()
            raise
        self.at = json.loads(ports.read_text())
        self.url = f"http://{self.at['http']}"
        self.api = f"https://{self.at['api']}"
        self.ca = self.at["ca"]
        # A node with ephemeral ports does not advertise its MQTT port to devices.
        self.where = {"server": self.api, "mqtt": self.at["mqtts"], "ca": self.ca}
        self.key = (self.data / ("node-1" if nodes > 1 else "") / "state/local-admin-token").read_text().strip()

    def close(self) -> None:
        # Tests need no graceful shutdown.
        self.process.kill()
        for node in self.at.get("nodes", []):
            with suppress(ProcessLookupError):
                os.kill(node["pid"], signal.SIGKILL)
        self.process.wait()

    def ask(self, method: str, path: str, body: object = None, url: str | None = None) -> tuple[int, Any]:
        data = None if body is None else json.dumps(body).encode()
        # The key belongs to the first node.
        headers = {"Content-Type": "application/json"} | ({} if url else {"Authorization": f"Bearer {self.key}"})
        request = urllib.request.Request(f"{url or self.url}/api/v1{path}", data, headers, method=method)
        try:
            response = urllib.request.urlopen(request, timeout=PATIENCE)
        except urllib.error.HTTPError as refusal:
            response = refusal
        with response:
            content = response.read()
        return response.status, json.loads(content) if "json" in response.headers.get_content_type() else content

    def call(self, method: str, path: str, body: object = None, url: str | None = None) -> Any:
        def answered() -> tuple[int, Any] | None:
            status, answer = self.ask(method, path, body, url)
            return None if status in (429, 503, 504) else (status, answer)

        status, answer = eventually(f"{method} {path} is answered", answered)
        assert status < 300, f"{method} {path}: {status} {answer}"
        return answer

    def umbel(self, verb: str, *arguments: object, stdin: str = "") -> str:
        return run(UMBEL, verb, "--server", self.url, "--token", self.key, *arguments, stdin=stdin)

    def apply(self, kind: str, name: str, spec: object) -> None:
        self.umbel("ctl", "apply", "-f", "-", stdin=json.dumps({"kind": kind, "name": name, "spec": spec}))

    def token(self, name: str) -> str:
        printed = self.umbel("token", "create", name)
        return next(word for word in printed.split() if word.startswith("umbel_pat_"))

    def enrol(self, site: str, user: str, embedding: Any, **more: object) -> None:
        entry = {"embedding": embedding.tolist(), "model": "ArcFace", **more}
        self.call("PUT", f"/sites/{site}/enrollments/{user}", entry)

    def events(self, device: str, url: str | None = None) -> list[dict[str, Any]]:
        return self.call("GET", f"/devices/{device}/events?order=arrival&limit=1000", url=url)["items"]


class Line:
    """A TCP relay on loopback that picks its targets round-robin."""

    def __init__(self, *targets: str) -> None:
        self._targets = [("127.0.0.1", int(target.rpartition(":")[2])) for target in targets]
        self._listener = socket.create_server(("127.0.0.1", 0))
        self._lock = threading.Lock()
        self._ends: list[socket.socket] = []
        self._is_cut = False
        self.address = f"127.0.0.1:{self._listener.getsockname()[1]}"
        threading.Thread(target=self._accept, daemon=True).start()

    def cut(self) -> None:
        with self._lock:
            self._is_cut = True
            while self._ends:
                _hang_up(self._ends.pop())

    def mend(self) -> None:
        self._is_cut = False

    def close(self) -> None:
        self.cut()
        _hang_up(self._listener)

    def _accept(self) -> None:
        with suppress(OSError):
            while True:
                near, _ = self._listener.accept()
                with self._lock:
                    if self._is_cut:
                        near.close()
                        continue
                    self._targets.append(self._targets.pop(0))
                    far = socket.create_connection(self._targets[0])
                    self._ends += near, far
                for ends in ((near, far), (far, near)):
                    threading.Thread(target=_relay, args=ends, daemon=True).start()


def _hang_up(end: socket.socket) -> None:
    with suppress(OSError):
        end.shutdown(socket.SHUT_RDWR)
    end.close()


def _relay(source: socket.socket, sink: socket.socket) -> None:
    with suppress(OSError):
        while data := source.recv(65536):
            sink.sendall(data)
    with suppress(OSError):
        sink.shutdown(socket.SHUT_WR)


class ScriptedBroker(ThreadingHTTPServer):
    """Mocks responses that a healthy node never sends. `answer(body)` returns status, body and optional headers."""

    def __init__(self) -> None:
        super().__init__(("127.0.0.1", 0), _Scripted)
        self.url = f"http://127.0.0.1:{self.server_port}"
        self.requests: list[tuple[str, Any, Any]] = []
        self.answer: Callable[[Any], tuple[Any, ...]] = lambda _: (200, {})
        threading.Thread(target=self.serve_forever, args=(0.01,), daemon=True).start()

    def play(self, *answers: tuple[Any, ...]) -> None:
        """Sends these responses in order, then repeats the last one."""
        left = list(answers)
        self.answer = lambda _: left.pop(0) if len(left) > 1 else left[0]

    def batches(self) -> list[list[str]]:
        return [[event["event_id"] for event in body["events"]] for _, _, body in self.requests]

    def close(self) -> None:
        self.shutdown()
        self.server_close()


class _Scripted(BaseHTTPRequestHandler):
    def do_GET(self) -> None:
        body = json.loads(self.rfile.read(int(self.headers["Content-Length"] or 0)) or "null")
        self.server.requests.append((self.path, self.headers, body))
        status, answer, *headers = self.server.answer(body)
        content = answer if isinstance(answer, bytes) else json.dumps(answer).encode()
        self.send_response(status)
        for name, value in [("Content-Length", len(content)), *headers]:
            self.send_header(name, value)
        self.end_headers()
        self.wfile.write(content)

    def do_POST(self) -> None:
        self.do_GET()

    def log_message(self, *_: object) -> None:
        pass
