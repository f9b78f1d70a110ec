"""The manifests that the chart renders. `real` tests them on Kubernetes."""

import json
import os
import shutil
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
import tomllib
import yaml
from api_server import Cluster, api_server

ROOT = Path(__file__).resolve().parents[2]
CHART = ROOT / "node/deploy/helm/umbel"
HELM = ROOT / "target/helm/bin/helm"
REQUIRED = {"image": {"repository": "umbel"}, "bootstrapSecret": "bootstrap", "tlsSecret": "tls"}
DEFAULT_PORTS = {"mqtts": 8883, "apps": 8884, "api": 8444}
ARGO_CD = ("--api-versions", "apps/v1", "--api-versions", "apps/v1/StatefulSet")
pytestmark = pytest.mark.skipif(not HELM.exists(), reason="needs Helm from .ci/setup")

Values = dict[str, Any]


def helm(values: Values, *flags: str, verb: str = "template", chart: Path = CHART) -> subprocess.CompletedProcess[str]:
    command = [str(HELM), verb, str(chart), "--values", "-", *flags]
    return subprocess.run(command, input=json.dumps(REQUIRED | values), capture_output=True, text=True, check=False)


class Manifests:
    def __init__(self, values: Values, *flags: str, chart: Path = CHART) -> None:
        result = helm(values, "--name-template", "umbel", *flags, chart=chart)
        assert result.returncode == 0, result.stderr
        self.text = result.stdout
        self.objects = {f"{one['kind']}/{one['metadata']['name']}": one for one in yaml.safe_load_all(self.text) if one}

        self.pod = self.objects["StatefulSet/umbel"]["spec"]["template"]
        self.container = self.pod["spec"]["containers"][0]
        self.toml = self.pod["metadata"]["annotations"]["umbel.toml"]
        self.config = tomllib.loads(self.toml)

    def env(self, name: str) -> list[str]:
        return [variable.get("value") for variable in self.container["env"] if variable["name"] == name]

    def ports(self, service: str = "umbel") -> dict[str, int]:
        ports = self.objects[f"Service/{service}"]["spec"]["ports"]
        assert {port["targetPort"] for port in ports} <= {port["name"] for port in self.container["ports"]}
        return {port["name"]: port["port"] for port in ports}


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[Cluster]:
    with api_server(tmp_path) as server:
        yield server


def listener(name: str, kind: str, bind: str) -> Values:
    return {"name": name, "kind": kind, "bind": bind, "identity": "password"}


@pytest.mark.parametrize(
    "values",
    [
        "replicas=3",
        "ipv6=true,service.ipFamilyPolicy=PreferDualStack,spreadOverZones=true,maintenance={0,2},holdRelease=0.4,"
        "backupSecret=backup,backup.folder=/backups,backup.keep=3,deviceCaSecret=devices",
        "replicas=5,serviceMonitor.enabled=true,serviceMonitor.labels.team=iot,service.type=LoadBalancer,"
        "service.annotations.a=b,storage.className=fast,onePodPerMachine=false,podAnnotations.a=b,extraConfig=[mqtt],"
        "extraEnv[0].name=A,extraVolumes[0].name=v,extraVolumeMounts[0].name=v,extraVolumeMounts[0].mountPath=/v",
        "config.aws.bind=0.0.0.0:443,config.listener[0].name=mqtts,config.listener[0].proxy_protocol=true,"
        "proxyService.type=LoadBalancer",
    ],
    ids=["default", "operation", "scheduling", "listeners"],
)
def test_the_manifests_match_the_kubernetes_schemas(values: str, cluster: Cluster, tmp_path: Path) -> None:
    assert helm({}, "--strict", "--set", values, verb="lint").returncode == 0
    manifests = Manifests({}, "--set", values, *cluster.flags)
    file = tmp_path / "manifests.yaml"
    file.write_text(manifests.text)

    # The chart's oldest version, and the validator's newest.
    for version in ["1.26", "1.37"]:
        validate = [str(Path(sys.executable).with_name("kubernetes-validate")), "--strict", "-k", version, str(file)]
        report = subprocess.check_output(validate, text=True)
        assert report.count(" passed for ") == len(manifests.objects.keys() - {"ServiceMonitor/umbel"})


@pytest.mark.parametrize(
    ("values", "advice"),
    [
        ({"replicas": 2}, "at least 3"),
        ({"maintenance": ["umbel-0"]}, "pod numbers"),
        ({"maintenance": 1}, "must be a list"),
        ({"bootstrapSecret": ""}, "set bootstrapSecret"),
        ({"extraConfig": "[mqtt"}, "extraConfig is not valid TOML"),
        ({"config": {"shards": 8}}, "config.shards must be a section"),
        ({"config": {"listener": {"mqtts": {"bind": "off"}}}}, "config.listener must be a list"),
        ({"config": {"listener": [None]}}, "config.listener has the entry null"),
        ({"config": {"mqtt": {"device_topics": [None, "a"]}}}, "has a null entry"),
        ({"config": {"monitoring": {"bind": "127.0.0.1:9464"}}}, "other pods can reach"),
        ({"service": {"ports": {"mqtts": 443, "api": 443}}}, "mqtts and api both use port 443"),
    ],
)
def test_an_invalid_value_is_rejected_with_advice(values: Values, advice: str) -> None:
    assert advice in helm(values).stderr


@pytest.mark.parametrize(
    ("values", "name"),
    [
        ({"replicaCount": 5}, "replicaCount"),
        ({"storage": {"storageClass": "fast"}}, "storage.storageClass"),
        ({"service": {"ports": {"mqts": 443}}}, "service.ports.mqts"),
    ],
)
def test_an_unknown_value_fails_an_installation_but_not_an_upgrade(values: Values, name: str, cluster: Cluster) -> None:
    for installation in [cluster.flags, ()]:
        assert f"unknown values: {name}." in helm(values, *installation).stderr
    for upgrade in [("--is-upgrade",), ARGO_CD]:
        metadata = Manifests(values, *upgrade).objects["ConfigMap/umbel"]["metadata"]
        assert metadata["annotations"] == {"umbel.unknown-values": name}


def test_the_chart_works_as_a_dependency(tmp_path: Path) -> None:
    dependency = {"name": "umbel", "version": "*", "condition": "umbel.enabled"}
    parent = {"apiVersion": "v2", "name": "parent", "version": "1.0.0", "dependencies": [dependency]}
    values = {"global": {"domain": "example.com"}, "umbel": REQUIRED | {"enabled": True, "nameOverride": "iot"}}
    (tmp_path / "Chart.yaml").write_text(json.dumps(parent))
    (tmp_path / "values.yaml").write_text(json.dumps(values))
    shutil.copytree(CHART, tmp_path / "charts/umbel")

    assert "kind: StatefulSet" in subprocess.check_output([HELM, "template", tmp_path], text=True)


def test_a_node_reads_every_type_of_value_in_config(tmp_path: Path) -> None:
    config: Values = {
        "mqtt": {"max_connections": 5_000_000, "device_topics": ['"<ü>"\\/{client}/#'], "queue_bytes_max": "2MiB"},
        "devices": {"protect_shadows": True, "heartbeat_intervals": {"meter.v2": "10m", "lamp": "1m"}},
        "history": {"clickhouse": {"database": "fleet"}},
    }
    manifests = Manifests({"config": config})
    assert {section: manifests.config[section] for section in config} == config

    umbel = os.environ["UMBEL"]
    for command in [["init"], ["server", "localhost"]]:
        subprocess.run([umbel, "ca", "--dir", tmp_path, *command], check=True)
    (tmp_path / "secret").write_text("0" * 32)
    files = {
        "node": {"data_dir": f"{tmp_path}/data"},
        "cluster": {"bootstrap_secret_file": f"{tmp_path}/secret"},
        "tls": {"ca": f"{tmp_path}/ca.pem", "certificate": f"{tmp_path}/server.pem", "key": f"{tmp_path}/server.key"},
    }
    (tmp_path / "umbel.toml").write_text(Manifests({"config": config | files}).toml)
    shown = subprocess.check_output([umbel, "config", "show", "--config", tmp_path / "umbel.toml"], text=True)
    assert tomllib.loads(shown)["mqtt"]["max_connections"] == 5_000_000


def test_config_overrides_extra_config_which_overrides_the_defaults() -> None:
    extra = "tls_record_max = 4096\n[cluster]\nzone = 'a'\nheartbeat = '1s'\n[[user]]\nname = 'one'\npolicy = 'p'"
    config = {
        "cluster": {"zone": "b", "bind": "0.0.0.0:7500"},
        "api": {"bind": False},
        "user": [{"name": "two"}, {"name": "one", "policy": "q"}],
        "listener": [{"name": "mqtts", "bind": "off"}],
    }
    manifests = Manifests({"extraConfig": extra, "config": config, "shards": 8})

    cluster = manifests.config["cluster"]
    assert (cluster["zone"], cluster["heartbeat"], cluster["shards"]) == ("b", "1s", 8)
    assert cluster["seeds"] == ["umbel-nodes.default.svc:7500"]
    assert manifests.config["api"] == {"bind": "off"}
    assert manifests.config["user"] == [{"name": "one", "policy": "q"}, {"name": "two"}]
    assert manifests.config["listener"] == [listener("apps", "tls", "0.0.0.0:8884") | {"tls_record_max": 4096}]
    assert manifests.ports() == {"apps": 8884}
    assert manifests.ports("umbel-nodes") == {"cluster": 7500, "gossip": 7500, "monitoring": 9464}


def test_a_helm_that_cannot_parse_toml_gives_the_nodes_the_same_configuration(tmp_path: Path) -> None:
    # In this copy, Helm 3.16 seems to run: it reports that version, and does not know the function.
    chart = shutil.copytree(CHART, tmp_path / "umbel")
    for template in (chart / "templates").iterdir():
        text = template.read_text().replace(".Capabilities.HelmVersion.Version", '"v3.16.4"')
        template.write_text(text.replace("fromToml", "unknownFunction"))
    extra = "tls_record_max = 4096\n[memory]\nlimit = '8GiB'\n[[listener]]\nname = 'web'\nbind = '0.0.0.0:8084'"
    values = {"extraConfig": extra, "backup": {"keep": 3}}
    config = {"config": {"log": {"level": "warn"}}}

    manifests = Manifests(values, chart=chart)
    assert manifests.config == Manifests(values).config
    assert manifests.ports() == DEFAULT_PORTS
    assert not manifests.env("UMBEL__MEMORY__LIMIT")
    assert Manifests(config, chart=chart).objects == Manifests(config).objects
    assert "move extraConfig into config" in helm(values | config, chart=chart).stderr


def test_backup_values_get_the_types_of_their_keys() -> None:
    flags = "backup.s3_access_key=12345678,backup.keep=3,backup.include={},backup.every=null"
    manifests = Manifests({"backup": {"s3_bucket": 20240101}}, "--set", flags)

    assert manifests.config["backup"] == {
        "s3_access_key": "12345678",
        "s3_bucket": "20240101",
        "keep": 3,
        "include": [],
    }


def test_the_service_has_a_port_for_each_listener_that_other_machines_can_reach() -> None:
    listeners = [
        listener("web", "ws", "[::]:8083"),
        listener("Not_A_Port_Name", "tls", "0.0.0.0:443"),
        listener("api", "tls", "0.0.0.0:9000"),
        listener("local", "tcp", "127.0.0.1:1883"),
    ]
    cameras = {"name": "UMBEL__CAMERAS__BIND", "value": "0.0.0.0:80"}
    values = {"config": {"listener": listeners}, "extraConfig": "[aws]\nbind = '0.0.0.0:8443'", "extraEnv": [cameras]}

    added = {"web": 8083, "mqtt-443": 443, "mqtt-9000": 9000, "aws": 8443, "cameras": 80}
    assert Manifests(values).ports() == DEFAULT_PORTS | added


def test_a_load_balancer_gets_an_insecure_listener_only_on_request() -> None:
    listeners = [listener("plain", "tcp", "0.0.0.0:1883"), listener("web", "wss", "0.0.0.0:8084")]
    config = {"listener": listeners, "http": {"bind": "0.0.0.0:8080"}, "cameras": {"bind": "0.0.0.0:80"}}
    service = {"type": "LoadBalancer", "ports": {"cameras": 80, "mqtts": 443, "apps": 0}}

    ports = Manifests({"config": config, "service": service}).ports()
    assert ports == {"mqtts": 443, "api": 8444, "web": 8084, "cameras": 80}


@pytest.mark.parametrize("values", [{"extraConfig": None}, {"service": {"ports": {"mqtts": None}}}])
def test_null_restores_the_default(values: Values) -> None:
    assert Manifests(values).objects == Manifests({}).objects


def test_listeners_with_the_proxy_protocol_have_their_own_service() -> None:
    config = {"listener": [{"name": "mqtts", "proxy_protocol": True}]}
    manifests = Manifests({"config": config, "service": {"type": "LoadBalancer"}})

    assert manifests.ports() == {"apps": 8884, "api": 8444}
    assert manifests.ports("umbel-proxy") == {"mqtts": 8883}
    assert manifests.objects["Service/umbel-proxy"]["spec"]["type"] == "ClusterIP"


def test_apps_stay_in_their_service_if_extra_config_enabled_the_proxy_protocol() -> None:
    manifests = Manifests({"extraConfig": "proxy_protocol = true"})

    assert manifests.config["listener"][1]["proxy_protocol"]
    assert manifests.ports() == DEFAULT_PORTS


@pytest.mark.parametrize(
    ("values", "planned"),
    [
        ({}, [str(2 << 30)]),
        ({"resources": {"requests": {"memory": "1.5G"}}}, ["1500000000"]),
        ({"resources": {"requests": {"memory": 3_000_000_000}}}, ["3000000000"]),
        ({"resources": {"limits": {"memory": "8Gi"}}}, []),
        ({"extraConfig": "[memory]\nlimit = '8GiB'"}, []),
        ({"extraEnv": [{"name": "UMBEL__MEMORY__LIMIT", "value": "8GiB"}]}, ["8GiB"]),
    ],
)
def test_a_new_installation_plans_with_its_request_unless_it_has_a_limit(
    values: Values, planned: list[str], cluster: Cluster
) -> None:
    assert Manifests(values, *cluster.flags).env("UMBEL__MEMORY__LIMIT") == planned


@pytest.mark.parametrize("flags", [("--is-upgrade",), ARGO_CD])
def test_an_upgrade_adds_no_memory_limit(flags: tuple[str, ...]) -> None:
    manifests = Manifests({}, *flags)

    assert not manifests.env("UMBEL__MEMORY__LIMIT")
    assert "limits" not in manifests.container["resources"]


def test_scaling_and_maintenance_restart_no_pod() -> None:
    assert Manifests({"replicas": 5, "maintenance": [1]}).pod == Manifests({}).pod


def test_a_hold_and_a_device_ca_reach_the_pods() -> None:
    manifests = Manifests({"holdRelease": "0.4", "deviceCaSecret": "devices"})

    assert manifests.env("UMBEL__CLUSTER__HOLD_RELEASE") == ["0.4"]
    assert "name: devices" in manifests.text


@pytest.mark.parametrize("flags", [(), ("--is-upgrade",), ARGO_CD])
def test_a_rendering_without_a_cluster_has_no_hooks(flags: tuple[str, ...]) -> None:
    assert "helm.sh/hook" not in Manifests({}, *flags).text


def test_an_upgrade_names_a_missing_secret(cluster: Cluster) -> None:
    cluster.add("Secret", "bootstrap")

    assert "the Secret tls does not exist" in helm({}, "--is-upgrade", *cluster.flags).stderr


def test_the_preflight_check_runs_what_the_nodes_would_run_unless_it_is_disabled(cluster: Cluster) -> None:
    manifests = Manifests({"config": {"log": {"level": "warn"}}, "backupSecret": "backup"}, *cluster.flags)

    for action in ["upgrade", "rollback"]:
        check = manifests.objects[f"Pod/umbel-pre{action}"]
        assert check["metadata"]["annotations"]["helm.sh/hook"] == f"pre-{action}"
        assert check["metadata"]["annotations"]["umbel.toml"] == manifests.toml
        assert check["spec"]["containers"][0]["image"] == manifests.container["image"]
        assert check["spec"]["volumes"][:-1] == manifests.pod["spec"]["volumes"]
    assert manifests.objects["Pod/umbel-pull-image"]["spec"]["containers"][0]["image"] == manifests.container["image"]
    assert "helm.sh/hook" not in Manifests({"preflight": {"enabled": False}}, *cluster.flags).text


def test_the_preflight_check_gets_the_annotations_of_the_nodes_but_no_sidecar(cluster: Cluster) -> None:
    values = {"podAnnotations": {"files.example.com/inject": "tls", "sidecar.istio.io/inject": "true"}}
    manifests = Manifests(values, *cluster.flags)

    for pod in ["pull-image", "preupgrade", "prerollback"]:
        annotations = manifests.objects[f"Pod/umbel-{pod}"]["metadata"]["annotations"]
        assert annotations["files.example.com/inject"] == "tls"
        assert annotations["sidecar.istio.io/inject"] == "false"


def run_preflight(cluster: Cluster, folder: Path, ready: str, responses: list[str], action: str = "upgrade") -> str:
    """Run the hook of a change to three replicas, and return its output. `ready` has a digit for each running pod."""
    cluster.add("StatefulSet", "umbel", spec={"replicas": len(ready)})
    for n, digit in enumerate(ready):
        cluster.add("Pod", f"umbel-{n}", status={"conditions": [{"type": "Ready", "status": str(digit == "1")}]})
    for secret in ["bootstrap", "tls"]:
        cluster.add("Secret", secret)
    [hook] = Manifests({}, "--is-upgrade", *cluster.flags).objects[f"Pod/umbel-pre{action}"]["spec"]["containers"]

    (folder / "umbel.toml").write_text(f"expected_nodes = {len(ready)}\n")
    for n, response in enumerate(responses):
        (folder / f"umbel-{n}").write_text(response)
    # Replaces the programs that need the image or the network. `timeout` gets the pod's address as its sixth argument.
    stubs = """
        umbel() { echo umbel 0.9.0; }
        getent() { false; }
        timeout() { local host=${6#/dev/tcp/}; cat "${host%%.*}"; }
    """
    script = hook["command"][2].replace("/etc/umbel-release", ".").replace("wait_seconds=30", "wait_seconds=0")
    env = os.environ | {variable["name"]: variable.get("value", "") for variable in hook["env"]}

    command = ["bash", "-c", stubs + script]
    result = subprocess.run(command, cwd=folder, env=env, capture_output=True, text=True, check=False)
    assert not result.stderr
    assert (result.returncode != 0) == ("was not applied" in result.stdout)
    return result.stdout


@pytest.mark.parametrize("responses", [[], [""] * 3, ["HTTP/1.0 403 Forbidden"] * 3], ids=["error", "closed", "denied"])
@pytest.mark.parametrize("ready", ["111", "1110"])
def test_the_preflight_check_trusts_kubernetes_if_it_reaches_no_node(
    ready: str, responses: list[str], cluster: Cluster, tmp_path: Path
) -> None:
    assert "passes because Kubernetes reports the pods as ready" in run_preflight(cluster, tmp_path, ready, responses)


@pytest.mark.parametrize(
    ("ready", "responses", "action"),
    [
        ("101", [], "upgrade"),
        ("1111", [], "upgrade"),
        ("111", ["HTTP/1.0 200 OK"] * 2, "upgrade"),
        ("111", ["HTTP/1.0 503 Service Unavailable"] * 3, "upgrade"),
        ("1110", [], "rollback"),
    ],
    ids=["unready pod", "deletes a ready pod", "one silent node", "unready nodes", "outdated readiness"],
)
def test_the_preflight_check_still_rejects_a_risk_to_the_quorum(
    ready: str, responses: list[str], action: str, cluster: Cluster, tmp_path: Path
) -> None:
    assert "The cluster is not healthy" in run_preflight(cluster, tmp_path, ready, responses, action)


@pytest.mark.parametrize(
    ("versions", "hold", "is_rejected"),
    [
        (["0.10.0"] * 3, False, True),
        (["0.10.0"] * 3, True, False),
        (["0.10.0", "0.10.0", "0.9.0"], False, False),
        (["0.8.0"] * 3, False, False),
    ],
    ids=["final", "held", "unfinished", "upgrade"],
)
def test_the_preflight_check_rejects_an_earlier_image_after_a_final_upgrade(
    versions: list[str], hold: bool, is_rejected: bool, cluster: Cluster, tmp_path: Path
) -> None:
    if hold:
        (tmp_path / "hold-release").write_text("0.9")
    responses = [f'HTTP/1.0 200 OK\n\numbel_build_info{{version="{version}"}} 1\n' for version in versions]

    output = run_preflight(cluster, tmp_path, "111", responses)

    assert ("release 0.9.0 cannot read its data" in output) == is_rejected
    assert ("was not applied" in output) == is_rejected
