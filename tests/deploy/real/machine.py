"""Test machines. Each has its own namespaces and cgroups, and no route out."""

import ctypes
import os
import subprocess
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import TypeVar

T = TypeVar("T")
HERE = Path(__file__).resolve().parent
# The folder that `setup` fills.
TOOLS = Path(os.environ["UMBEL_DEPLOY_TOOLS"]).resolve()
BINARY = Path(os.environ["UMBEL"]).resolve()
TIMEOUT_SECONDS = 600
CLONE_NEWNET = 0x40000000


def eventually(attempt: Callable[[], T]) -> T:
    """Repeat an attempt until its assertions hold and its result is not false."""
    deadline = time.monotonic() + TIMEOUT_SECONDS
    while True:
        try:
            result = attempt()
            assert result is not False
        except AssertionError:
            if time.monotonic() > deadline:
                raise
            time.sleep(1)
        else:
            return result


def create_cgroups(name: str) -> list[Path]:
    """Create a group below this process's own in each hierarchy of cgroup v1."""
    groups = []
    for line in Path("/proc/self/cgroup").read_text().splitlines():
        _, controllers, path = line.split(":", 2)
        group = Path("/sys/fs/cgroup", controllers.removeprefix("name=") or "unified", path.lstrip("/"), name)
        group.mkdir()
        groups.append(group)

        if controllers == "cpuset":
            for file in ["cpuset.cpus", "cpuset.mems"]:
                (group / file).write_text((group.parent / file).read_text())
        if "cpu" in controllers.split(","):
            # A new group would otherwise escape `nice`.
            (group / "cpu.shares").write_text(str(int(1024 / 1.25 ** os.nice(0))))
    return groups


class Machine:
    def __init__(self, folder: Path) -> None:
        self.name = folder.name
        self.folder = folder
        self.home = folder / "home"
        self.home.mkdir(parents=True)
        path = [HERE, BINARY.parent, TOOLS / "kubernetes/bin", TOOLS / "podman/bin", TOOLS / "debian/usr/bin"]
        self.env = {"HOME": str(self.home), "PATH": ":".join(map(str, path)) + ":/usr/sbin:/usr/bin:/sbin:/bin"}
        self._cgroups = create_cgroups(f"umbel-{os.getpid()}-{folder.parent.name}-{self.name}")

        namespaces = ["--cgroup", "--mount", "--net", "--pid", "--uts", "--ipc", "--mount-proc"]
        boot = self._in_cgroups("unshare", *namespaces, "--kill-child", HERE / "boot", folder)
        self._processes = [subprocess.Popen(boot, env=self.env, stdin=subprocess.PIPE)]
        eventually(lambda: (folder / "booted").exists() or self._processes[0].poll() is not None)
        self.pid = child_of(self._processes[0].pid)

    def _in_cgroups(self, *command: str | Path) -> list[str | Path]:
        joins = "".join(f"echo $$ >'{group}/cgroup.procs'; " for group in self._cgroups)
        return ["sh", "-ec", joins + 'exec "$@"', "sh", *command]

    def _shell(self, script: str) -> list[str | Path]:
        enter = ["nsenter", "--target", str(self.pid), "--cgroup", "--mount", "--net", "--pid", "--uts", "--ipc"]
        return self._in_cgroups(*enter, "env", "-C", self.home, "bash", "-euo", "pipefail", "-c", script)

    def attempt(self, script: str, stdin: str = "") -> subprocess.CompletedProcess[str]:
        """Run a Bash script in the home directory."""
        command = self._shell(script)
        return subprocess.run(
            command, env=self.env, input=stdin, capture_output=True, text=True, timeout=TIMEOUT_SECONDS, check=False
        )

    def run(self, script: str, stdin: str = "") -> str:
        """Return the output of a script that must succeed."""
        result = self.attempt(script, stdin)
        assert result.returncode == 0, f"{script}\n{result.stdout}{result.stderr}"
        return result.stdout

    def start(self, command: str) -> subprocess.Popen[bytes]:
        """Run a command in the background, with its log in the machine's folder."""
        with (self.folder / f"{command.split(maxsplit=1)[0]}.log").open("a") as log:
            shell = self._shell(f"exec {command}")
            self._processes.append(
                subprocess.Popen(shell, env=self.env, stdin=subprocess.DEVNULL, stdout=log, stderr=log)
            )
        return self._processes[-1]

    def join_network(self) -> None:
        """Move the calling thread into the machine's network."""
        with Path(f"/proc/{self.pid}/ns/net").open() as namespace:
            assert ctypes.CDLL(None).setns(namespace.fileno(), CLONE_NEWNET) == 0

    def switch_off(self) -> None:
        """Kill all processes at once. Idempotent."""
        # Closes the standard input of process 1. The kernel kills the others when that process ends.
        while self._processes:
            self._processes.pop(0).communicate()

        while self._cgroups:
            for folder, _, _ in os.walk(self._cgroups.pop(), topdown=False):
                Path(folder).rmdir()


def child_of(pid: int) -> int:
    """Return the ID of a process's oldest child."""
    children = subprocess.run(["pgrep", "--oldest", "--parent", str(pid)], capture_output=True, check=False)
    assert children.stdout, f"process {pid} has no child"
    return int(children.stdout)


@contextmanager
def booted(folder: Path) -> Iterator[Machine]:
    machine = Machine(folder)
    try:
        yield machine
    finally:
        machine.switch_off()
