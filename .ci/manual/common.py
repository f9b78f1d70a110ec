"""Helpers shared by the manual's tools."""

import json
import os
import re
import signal
import subprocess
import tempfile
import textwrap
import time
import urllib.request
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
# Generous, because CI runs on loaded machines. Only a failure waits this long.
TIMEOUT_SECONDS = 120


class ManualError(Exception):
    """A difference between the manual and the program."""


def environment(home: Path) -> dict[str, str]:
    """Return an environment without the user's Umbel settings, contexts and proxies."""
    return {"PATH": os.environ["PATH"], "HOME": str(home), "PYTHONUNBUFFERED": "1"}


def wait_until(condition: Callable[[], bool], failure: Callable[[], str]) -> None:
    """Poll `condition`, and raise the text from `failure` after the timeout."""
    deadline = time.monotonic() + TIMEOUT_SECONDS
    while not condition():
        if time.monotonic() > deadline:
            raise ManualError(failure())
        time.sleep(0.2)


def http_get(url: str) -> str:
    """Return the response body. Bypasses proxies, because every URL is on loopback."""
    with urllib.request.build_opener(urllib.request.ProxyHandler({})).open(url, timeout=TIMEOUT_SECONDS) as response:
        body: bytes = response.read()
    return body.decode()


class Process:
    """A background program whose output goes to a file."""

    def __init__(self, arguments: Sequence[str | Path], directory: Path, env: dict[str, str]) -> None:
        self.arguments = arguments
        descriptor, name = tempfile.mkstemp(".log", dir=directory)
        self._log = Path(name)
        self._process = subprocess.Popen(
            arguments,
            cwd=directory,
            env=env,
            stdin=subprocess.DEVNULL,
            stdout=descriptor,
            stderr=descriptor,
            start_new_session=True,
        )
        os.close(descriptor)

    def output(self) -> str:
        """Return the output so far. Fails if the program has exited."""
        text = self._log.read_text(errors="replace")
        if self._process.poll() is not None:
            raise ManualError(f"{self.arguments} exited with code {self._process.returncode}:\n{text}")
        return text

    def wait_for(self, text: str) -> None:
        """Wait until the program has printed `text`."""
        wait_until(lambda: text in self.output(), lambda: f"{self.arguments} did not print {text!r}:\n{self.output()}")

    def stop(self) -> None:
        """Stop the program and its children."""
        if self._process.poll() is None:
            os.killpg(self._process.pid, signal.SIGTERM)
            self._process.wait(TIMEOUT_SECONDS)


@contextmanager
def dev_node(binary: Path) -> Iterator[tuple[str, Path]]:
    """Run `umbel dev` on free ports. Yields the URL of its API and its temporary working directory."""
    with tempfile.TemporaryDirectory() as name:
        directory = Path(name)
        node = Process([binary, "dev", "--any-port", "--ports-file", "ports.json"], directory, environment(directory))
        try:
            node.wait_for("Umbel is ready")
            ports = directory / "ports.json"
            wait_until(lambda: ports.exists() and ports.stat().st_size > 0, node.output)
            yield f"http://{json.loads(ports.read_text())['http']}", directory
        finally:
            node.stop()


def server_sources() -> dict[Path, str]:
    """Return the Rust sources of the server, without tests."""
    found = {}
    for crate in ("core", "storage", "cluster", "actors", "node"):
        for folder, children, names in os.walk(ROOT / crate):
            children[:] = sorted(set(children) - {"tests", "benches", "node_modules", "target"})
            for name in sorted(names):
                if name.endswith(".rs") and name != "tests.rs":
                    path = Path(folder, name)
                    found[path] = re.split(r"#\[cfg\(test\)\]\n(?:pub\S* )?mod tests \{", path.read_text())[0]
    return found


@dataclass
class Block:
    """A fenced code block, with the prose on each side of it."""

    place: str
    language: str
    code: str
    before: str
    after: str


def code_blocks(path: Path) -> list[Block]:
    """Return the code blocks of a Markdown file."""
    text = path.read_text()
    fences = list(re.finditer(r"^( *)```(\w*)\n(.*?)^\1```$", text, re.DOTALL | re.MULTILINE))
    starts, ends = [*(one.start() for one in fences), len(text)], [0, *(one.end() for one in fences)]
    between = [text[end:start] for end, start in zip(ends, starts, strict=True)]
    blocks = []
    for index, fence in enumerate(fences):
        line = text.count("\n", 0, fence.start()) + 1
        place = f"{path.relative_to(ROOT)}:{line}"
        blocks.append(Block(place, fence[2], textwrap.dedent(fence[3]), between[index], between[index + 1]))
    return blocks


def prose(text: str) -> str:
    """Return a description as one line of Markdown, in which placeholders such as <ID> are not read as HTML."""
    parts = re.split(r"(`[^`]*`)", " ".join(text.split()))
    return "".join(part if part.startswith("`") else re.sub(r"([<*])", r"\\\1", part) for part in parts)


def sentence(text: str) -> str:
    """Return `prose(text)` with a final full stop."""
    text = prose(text)
    return text if not text or text.endswith((".", "?", ":")) else text + "."


def table(header: Sequence[str], rows: Iterable[Sequence[str]]) -> str:
    """Return a Markdown table, or nothing if there are no rows."""
    body = list(rows)
    lines = [header, ["---"] * len(header), *body] if body else []
    return "\n".join("| " + " | ".join(cell.replace("|", r"\|") for cell in line) + " |" for line in lines)


def link(heading: str, page: str = "") -> str:
    """Return a link to a heading."""
    anchor = re.sub(r"[^\w -]", "", heading.lower()).replace(" ", "-")
    return f"[{heading}]({page}#{anchor})"


def page(title: str, source: str, blocks: Iterable[str]) -> str:
    """Return a generated page. Its notice names `source` as the place to edit."""
    notice = f"<!-- Generated by .ci/fix from {source}. Do not edit. -->"
    return "\n\n".join(block for block in (f"# {title}", notice, *blocks) if block) + "\n"
