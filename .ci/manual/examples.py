#!/usr/bin/env python3
"""Validate the YAML, TOML and JSON examples and the umbel commands of the README and the manual."""

import json
import re
import shlex
import subprocess
import sys
from pathlib import Path

import cli
import tomllib
from common import ROOT, TIMEOUT_SECONDS, Block, ManualError, code_blocks, dev_node, environment

# Many examples show one section of a configuration file. These sections complete them.
DEFAULT_SECTIONS = {
    "tls": '[tls]\nca = "/etc/umbel/ca.pem"\ncertificate = "/etc/umbel/server.pem"\nkey = "/etc/umbel/server.key"',
    "listener": '[[listener]]\nname = "default"\nkind = "tls"\nbind = "127.0.0.1:18883"\nidentity = "certificate"',
    "api": '[api]\nbind = "127.0.0.1:18444"',
    "node": '[node]\ndata_dir = "data"',
}
# Content of the secret files that examples name. Long enough for a bootstrap secret.
EXAMPLE_FILE_TEXT = "an-example-secret-of-32-characters"


class Validator:
    """Validates examples with a running node, and with a temporary directory that replaces /etc/umbel."""

    def __init__(self, binary: Path, url: str, directory: Path) -> None:
        self.binary, self.url, self.directory = binary, url, directory
        self.commands = cli.read(binary)
        self.etc = directory / "etc"
        self._umbel("ca", "--dir", "etc", "init")
        self._umbel("ca", "--dir", "etc", "server", "localhost", "192.0.2.10")
        self.password_hash = self._umbel("user", "hash", stdin="an example password\n").strip()

    def _umbel(self, *arguments: str, stdin: str = "", success: tuple[int, ...] = (0,)) -> str:
        result = subprocess.run(
            [self.binary, *arguments],
            input=stdin,
            cwd=self.directory,
            env=environment(self.directory),
            capture_output=True,
            text=True,
            timeout=TIMEOUT_SECONDS,
            check=False,
        )
        if result.returncode not in success:
            raise ManualError(f"umbel {shlex.join(arguments)} failed:\n{result.stdout}{result.stderr}")
        return result.stdout

    def _resources(self, text: str) -> None:
        for artifact in re.findall(r"\bartifact: ([\w.-]+)", text):
            self._umbel(
                "ctl", "--server", self.url, "artifact", "upload", artifact, str(ROOT / "README.md"), "--version", "1"
            )
        # `diff` validates on the node but stores nothing, so no example sink connects anywhere. Exit code 3: changes.
        self._umbel("ctl", "--server", self.url, "diff", "-f", "-", stdin=text, success=(0, 3))

    def _toml(self, text: str) -> None:
        sections = tomllib.loads(text)
        if "dependencies" in sections:  # A Cargo manifest.
            return
        text = "\n".join([text, *(section for name, section in DEFAULT_SECTIONS.items() if name not in sections)])
        text = re.sub(r'"\$argon2id\$[^"]*…"', lambda _: json.dumps(self.password_hash), text)
        for name in re.findall(r'"/etc/umbel/([^"]+)"', text):
            if not (path := self.etc / name).exists():
                is_policy = path.suffix == ".json"
                path.write_text((ROOT / "core/src/policy/app.json").read_text() if is_policy else EXAMPLE_FILE_TEXT)
                path.chmod(0o600)
        # `config check` binds each port, and a test that runs in parallel may hold the documented one.
        text = re.sub(r'(\bbind = "[^"]*):\d+"', r'\1:0"', text)
        (self.directory / "example.toml").write_text(text.replace("/etc/umbel", str(self.etc)))
        self._umbel("config", "check", "--config", "example.toml")

    def _json(self, text: str) -> None:
        if "…" in text:  # Abbreviated.
            return
        document = json.loads(text)
        if "Statement" in document:
            self._resources(json.dumps({"kind": "policy", "name": "example", "spec": document}))

    def _shell(self, text: str) -> None:
        """Check that the subcommands and long options exist. Running them would need each page's fleet."""
        for line in re.findall(
            r"(?:^ *|[|&(] *|sudo (?:-u \w+ )?)umbel ([^\n]*)", text.replace("\\\n", " "), re.MULTILINE
        ):
            command, is_value = self.commands, False
            for word in re.split(r"[#|&;)]", re.sub(r"'[^']*'?|\"[^\"]*\"?", "_", line))[0].split():
                if word.startswith("--") and word not in ("--", "--help"):
                    flag = re.compile(rf"{re.escape(word.partition('=')[0])}(?![\w-])")
                    names = [name for name, about in command.options.items() if flag.search(f"{name} {about}")]
                    if not names:
                        raise ManualError(f"`{command.name}` has no option {word}")
                    is_value = any("<" in name for name in names)
                elif is_value or word.startswith("-"):
                    is_value = word.startswith("-")
                elif word in command.subcommands:
                    command = command.subcommands[word]
                elif word in command.spellings:
                    raise ManualError(f"write `{command.name} {command.spellings[word]}` instead of `{word}`")
                elif command.subcommands and word.islower() and all(name[0] == "-" for name in command.options):
                    raise ManualError(f"`{command.name}` has no subcommand {word}")

    def validate(self, block: Block) -> bool:
        """Validate one code block. Returns false if there is no check for its language."""
        checks = {"yaml": self._resources, "toml": self._toml, "json": self._json, "sh": self._shell}
        if check := checks.get(block.language):
            check(block.code)
        return check is not None


def main(binary: Path) -> None:
    """Validate all pages, and report every invalid example."""
    failures, count = [], 0
    with dev_node(binary) as (url, directory):
        validator = Validator(binary, url, directory)
        for page in [ROOT / "README.md", *sorted((ROOT / "docs").rglob("*.md"))]:
            for block in code_blocks(page):
                try:
                    count += validator.validate(block)
                except (ManualError, ValueError) as error:
                    failures.append(f"{block.place}: {error}")
    if failures:
        sys.exit("\n".join(failures))
    print(f"{count} examples are valid")


if __name__ == "__main__":
    if len(sys.argv) != 2:
        sys.exit("usage: examples.py BINARY")
    main(Path(sys.argv[1]).resolve())
