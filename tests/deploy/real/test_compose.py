"""The Compose guide on podman."""

import json

from images import import_image
from machine import Machine, eventually
from manual import assert_door_has_connected, commands

APP_PASSWORD = "password-of-the-app"
# Debian's HAProxy and Prometheus replace the public images. Debian has no Grafana.
OVERRIDE = """
services:
  haproxy:
    image: localhost/server
    ulimits: { nofile: 20000 }
  prometheus:
    image: localhost/server
    command: [prometheus, --config.file=/etc/prometheus/prometheus.yml, --storage.tsdb.path=/prometheus]
  grafana:
    profiles: [unavailable]
"""


def test_the_compose_guide_ends_with_a_connected_device(workstation: Machine) -> None:
    def run(script: str) -> str:
        return workstation.run(f"cd node/deploy/compose\n{script}")

    import_image(workstation, "server", "localhost/server")
    (workstation.home / "node/deploy/compose/compose.override.yaml").write_text(OVERRIDE)
    password_hash = workstation.run("umbel user hash", APP_PASSWORD).strip()
    workstation.run(
        "cat >> node/deploy/compose/umbel.toml", f"[[user]]\nname = 'app'\npassword_hash = '{password_hash}'"
    )
    workstation.start("podman system service --time 0 unix:///run/podman.sock")
    eventually(lambda: workstation.run("test -S /run/podman.sock"))

    workstation.run(commands("containers.md", "docker compose up"))
    eventually(lambda: run("docker compose exec umbel-1 umbel ctl status"))
    run(commands("containers.md", "docker compose cp"))

    query = "promtool query instant --format json http://127.0.0.1:9090 'sum(up)'"
    eventually(lambda: [sample["value"][1] for sample in json.loads(run(query))] == ["3"])

    # The console and the apps do not depend on one node.
    run("docker compose stop umbel-1")
    eventually(lambda: run("umbel ctl login https://localhost:8444 --user admin --ca door-7/ca.pem < admin-password"))
    assert_door_has_connected(run)
    app = f"mosquitto_pub -h localhost -p 8884 --cafile door-7/ca.pem -u app -P {APP_PASSWORD} -t test -n"
    eventually(lambda: run(app))
