"""A new installation of the chart, as the manual describes it. Each test continues with the same cluster."""

import re
from collections.abc import Iterator
from pathlib import Path

import pytest
from common import ROOT
from images import build_image
from kube import kubernetes
from machine import Machine, eventually
from manual import assert_door_has_connected, commands
from release import UPGRADE, Release

GIB = 1 << 30


@pytest.fixture(scope="module")
def release(workstation: Machine, stage: Path) -> Iterator[Release]:
    with kubernetes(workstation, 3, [build_image(workstation, ROOT, stage)]):
        workstation.run(commands("containers.md", "helm install"))
        yield Release(workstation)


def test_the_chart_guide_ends_with_a_connected_device(release: Release, workstation: Machine) -> None:
    workstation.start(commands("containers.md", "port-forward"))
    eventually(lambda: "Forwarding from 127.0.0.1:8883" in (workstation.folder / "kubectl.log").read_text())

    release.run(commands("containers.md", "umbel ctl login"))

    assert_door_has_connected(lambda command: release.run(f"kubectl exec umbel-0 -- {command}"))


def test_the_volumes_grow_without_a_restart(release: Release) -> None:
    pods = release.pod_ids()

    release.run(commands("containers.md", "kubectl patch pvc"))

    release.wait_until_healthy()
    assert release.pod_ids() == pods
    claims = release.get("pvc")["items"] + release.get("statefulset/umbel")["spec"]["volumeClaimTemplates"]
    assert [claim["spec"]["resources"]["requests"]["storage"] for claim in claims] == ["40Gi"] * 4


def test_a_node_plans_with_its_request_and_an_upgrade_does_not_lower_that(release: Release) -> None:
    assert release.memory_limit() == 2 * GIB

    for request, planned in [("1Gi", 2 * GIB), ("3Gi", 3 * GIB)]:
        manifests = release.run(f"{UPGRADE} --dry-run=server --set resources.requests.memory={request}")
        assert set(re.findall(r'UMBEL__MEMORY__LIMIT, value: "(\d+)"', manifests)) == {str(planned)}


def test_the_services_reach_the_aws_api_port_443_and_a_proxy_listener(release: Release, workstation: Machine) -> None:
    release.run(commands("containers.md", "proxy_protocol: true"))
    release.wait_until_healthy()

    release.run("umbel ca --dir ca issue probe --out .")
    update = '{"state": {"reported": {"a": 1}}}'
    headers = f"Host: localhost\r\nConnection: close\r\nContent-Length: {len(update)}"
    request = f"POST /things/probe/shadow HTTP/1.1\r\n{headers}\r\n\r\n{update}"
    client = f"openssl s_client -quiet -cert probe.pem -key probe.key -connect {release.address()}"
    # As on AWS, port 443 reads the client certificate only with this protocol.
    for endpoint in ["8443", "443 -alpn x-amzn-http-ca"]:
        assert release.run(f"{client}:{endpoint}", request).startswith("HTTP/1.1 200")

    (workstation.home / "haproxy.cfg").write_text(
        f"listen devices\n bind 127.0.0.1:18883\n server umbel {release.address('umbel-proxy')}:8883 send-proxy-v2\n"
    )
    workstation.start("haproxy -f haproxy.cfg")
    publish = "mosquitto_pub -h localhost -p 18883 -i probe --cafile ca/ca.pem --cert probe.pem --key probe.key"
    eventually(lambda: release.run(f"{publish} -q 1 -t umbel/devices/probe/telemetry -m '{{}}'"))
