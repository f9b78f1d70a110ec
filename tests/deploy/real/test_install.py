"""The guides for one node: the container on podman, and the package under systemd."""

import re
import shlex
import shutil
import subprocess
from pathlib import Path

from common import ROOT
from machine import TOOLS, Machine, booted, eventually
from manual import assert_door_has_connected, commands


def test_the_container_guide_ends_with_a_connected_device(workstation: Machine) -> None:
    workstation.run(commands("install.md", "docker run -d"))
    eventually(lambda: workstation.run("docker exec umbel umbel ctl status"))
    password = workstation.run(commands("install.md", "docker cp")).splitlines()[0]

    workstation.run("umbel ctl login https://mqtt.example.com:8444 --user admin --ca door-7/ca.pem", password)
    assert_door_has_connected(workstation.run)


def test_the_package_guide_ends_with_a_connected_device_under_systemd(tmp_path: Path, stage: Path) -> None:
    root = tmp_path / "root"
    subprocess.run(["cp", "--archive", TOOLS / "server", root], check=True)
    shutil.copytree(stage / "src/target/debian", root / "home/reader")
    (root / "etc/hosts").write_text("127.0.0.1 localhost mqtt.example.com server\n")

    with booted(tmp_path / "server") as machine:
        machine.start(f"""systemd-nspawn --directory {root} --machine server --boot --register=no --keep-unit \
            --resolv-conf=off --link-journal=no --console=passive --rlimit=RLIMIT_NOFILE=1024:20000""")

        def run(script: str) -> str:
            enter = "nsenter --target $(pgrep --oldest --exact systemd) --mount --pid --uts --ipc --root --wd"
            return machine.run(f"{enter} env -C /home/reader bash -euo pipefail -c {shlex.quote(script)} 2>&1")

        eventually(lambda: run("systemctl is-active multi-user.target"))
        output = run(commands("install.md", "apt install"))
        run(next(line for line in output.splitlines() if "mosquitto_pub" in line))
        assert_door_has_connected(run)
        run("systemctl reload umbel")

        [read_log] = re.findall(r"`(journalctl .*?)`", (ROOT / "docs/install.md").read_text())
        log = run(read_log)
        assert "Started umbel.service" in log
        assert '"level": "INFO"' in log
