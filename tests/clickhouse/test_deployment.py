"""The dashboard, and the ClickHouse options of the compose file and the chart."""

import json
import re
import subprocess
from pathlib import Path

import pytest
from client import HOUR, ROOT, START, Client, Entry, Report, Rows

DEPLOY = ROOT / "node/deploy"
TOOLS = ROOT / "target/helm/bin"
needs_tools = pytest.mark.skipif(not TOOLS.exists(), reason="needs Helm and Docker Compose from .ci/setup")


def test_each_panel_shows_the_selected_device(client: Client) -> None:
    metric = "it's \\"
    client.insert("reports", [Report("oven", START + n, START, n, {metric: n}) for n in (1, 3, 3)])
    client.insert("reports", [Report("fan", START, START, 0, {metric: 9})])
    client.insert("timeline", [Entry("oven", START, 0, before=2, after=4), Entry("fan", START, 1, 3, summary="stuck")])
    dashboard = json.loads((DEPLOY / "clickhouse/dashboard.json").read_text())
    variables = {"__from": str(START), "__to": str(START + HOUR), "prefix:percentencode": "ov"}

    def run(sql: str) -> Rows:
        sql = sql.replace("$__timeInterval(time)", "toStartOfInterval(toDateTime(time), INTERVAL 60 second)")
        return client.query(re.sub(r"\$\{(.*?)\}", lambda name: variables[name[1]], sql))

    for variable in dashboard["templating"]["list"]:
        if variable["type"] == "query":
            [[option]] = run(variable["query"])
            variables[variable["name"]] = option.split()[0]

    assert [run(panel["targets"][0]["rawSql"]) for panel in dashboard["panels"]] == [
        [["2079-07-08 00:00:00", 2, 1, 3]],
        [["2079-07-08 00:00:00.000", 2, 1, 3]],
        [[metric, 3, "2079-07-08 00:00:00.003"]],
        [["2079-07-08 00:00:00.000", "presence", "offline", "", ""]],
        [["2079-07-08 00:00:00", 1]],
        [["fan", 1, "stuck"]],
    ]


@needs_tools
def test_the_compose_option_configures_each_node() -> None:
    secrets = ["BOOTSTRAP_SECRET", "GRAFANA_PASSWORD", "CLICKHOUSE_PASSWORD", "CLICKHOUSE_READER_PASSWORD"]
    environment = dict.fromkeys(secrets, "secret") | {"COMPOSE_FILE": "compose.yaml:clickhouse.yaml"}
    command = [str(TOOLS / "docker-compose"), "config", "--format", "json"]
    services = json.loads(subprocess.check_output(command, cwd=DEPLOY / "compose", env=environment))["services"]

    for node in ["umbel-1", "umbel-2", "umbel-3"]:
        assert services[node]["environment"]["UMBEL__HISTORY__BACKEND"] == "clickhouse"
        assert {secret["source"] for secret in services[node]["secrets"]} == {"bootstrap", "clickhouse"}
    for volume in services["clickhouse"]["volumes"] + services["grafana"]["volumes"]:
        assert volume["type"] != "bind" or Path(volume["source"]).exists()


@needs_tools
def test_the_chart_mounts_the_secrets_and_rejects_unreplicated_servers() -> None:
    def render(values: str) -> subprocess.CompletedProcess[str]:
        values += ",image.repository=umbel,bootstrapSecret=bootstrap,tlsSecret=tls"
        command = [str(TOOLS / "helm"), "template", str(DEPLOY / "helm/umbel"), "--set", values]
        return subprocess.run(command, capture_output=True, text=True, check=False)

    # `--reuse-values` from an earlier chart has no such key.
    plain = render("clickhouse=null").stdout
    assert "StatefulSet" in plain
    assert "HISTORY" not in plain

    urls = "clickhouse.urls={https://a,https://b}"
    assert "set clickhouse.replicated" in render(urls).stderr
    text = render(f"{urls},clickhouse.replicated=true,clickhouse.passwordSecret=one,clickhouse.caSecret=two").stdout
    keys = {key: json.loads(json.loads(it)) for key, it in re.findall(r"CLICKHOUSE__(\w+), value: (.*) }", text)}
    assert keys["URLS"] == ["https://a", "https://b"]
    for key in ["PASSWORD_FILE", "CA"]:
        assert f"path: {keys[key].removeprefix('/etc/umbel/')} " in text
