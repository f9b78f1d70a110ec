"""Podman, and the images that the tests need. Debian's root file systems replace the public images."""

import os
import re
import shutil
import subprocess
from pathlib import Path

from machine import TOOLS, Machine

PAUSE_IMAGE = "localhost/pause:1"
REPOSITORY = "registry.example.com/umbel"
# The limits fit a machine that cannot raise its own.
CONTAINERS_CONF = f"""
[containers]
default_ulimits = ["nofile=20000:20000", "nproc=4096:4096"]
log_driver = "k8s-file"

[engine]
cgroup_manager = "cgroupfs"
events_logger = "file"
runtime = "runc"
runtimes = {{ runc = ["{TOOLS}/podman/bin/runc"] }}
conmon_path = ["{TOOLS}/podman/bin/conmon"]
helper_binaries_dir = [
  "{TOOLS}/podman/lib/podman", "{TOOLS}/podman/libexec/podman",
  "{TOOLS}/debian/usr/lib/podman", "{TOOLS}/debian/usr/bin",
]

[network]
network_backend = "netavark"
firewall_driver = "nftables"
network_config_dir = "/var/lib/containers/networks"
"""


def install_podman(machine: Machine) -> None:
    settings = machine.home / ".config/containers"
    settings.mkdir(parents=True)
    shutil.copy(TOOLS / "podman/etc/containers/policy.json", settings)
    (settings / "containers.conf").write_text(CONTAINERS_CONF)
    machine.env |= {"CONTAINERS_CONF": str(settings / "containers.conf"), "PODMAN_IGNORE_CGROUPSV1_WARNING": "1"}

    import_image(machine, "slim", "docker.io/library/debian:bookworm-slim")
    machine.run(
        f"tar -C {TOOLS}/debian/usr/bin -c catatonit"
        f""" | podman import --change 'ENTRYPOINT ["/catatonit", "-P"]' - {PAUSE_IMAGE}"""
    )


def import_image(machine: Machine, root: str, name: str) -> None:
    """Create an image from a root file system of `setup`."""
    machine.run(
        f"tar -C {TOOLS / root} -c . | podman import --change 'ENV PATH=/usr/sbin:/usr/bin:/sbin:/bin' - {name}"
    )


def build_package(source: Path, binary: Path, stage: Path) -> None:
    """Do the work of the Dockerfile's build stage, with an existing binary."""
    settings = {"CARGO_TARGET_DIR": str(stage / "src/target"), "DEB_COMPRESSION": "none"}
    subprocess.run([source / "node/deploy/debian/build", binary], env=os.environ | settings, check=True)


def build_image(machine: Machine, source: Path, stage: Path) -> str:
    """Build a release's image, and return the name that its chart expects."""
    version = re.findall(r'appVersion: "(.*)"', (source / "node/deploy/helm/umbel/Chart.yaml").read_text())[0]
    name = f"{REPOSITORY}:{version}"
    # The Dockerfile's runtime stage reads nothing from the context.
    # Podman's cache ignores the content of the stage, and would reuse the package of another release.
    machine.run(f"STAGE={stage} docker build --no-cache -f {source}/node/deploy/Dockerfile -t {name} {stage}")
    return name
