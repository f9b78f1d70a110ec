"""The alert rules and the dashboard, in a Prometheus that scrapes two clusters."""

import json
import re
import subprocess
from pathlib import Path
from typing import Any

import pytest
import yaml

DEPLOY = Path(__file__).resolve().parents[2] / "node/deploy"
RULES_FILE = DEPLOY / "prometheus/alerts.yml"
RULES = [rule for group in yaml.safe_load(RULES_FILE.read_text())["groups"] for rule in group["rules"]]
RULE_TESTS = sorted(DEPLOY.glob("prometheus/*_test.yml"))
DASHBOARD = json.loads((DEPLOY / "grafana/umbel.json").read_text())

PRODUCTION = {"cluster": "eu", "namespace": "iot", "service": "umbel-nodes"}
# Each differs from production in one label.
NEIGHBORS = [PRODUCTION | {label: "staging"} for label in PRODUCTION]
# A large and healthy node, with the names that the rule tests use. Each value would hide a fault of another cluster.
HEALTHY = {
    'up{job="umbel"}': "1",
    'umbel_build_info{version="0.9.0"}': "1",
    'umbel_cluster_peers{reach="connected"}': "0",
    'umbel_fleet_clients{kind="device", presence="online"}': "100000",
    'umbel_alert_group_devices{rule="region-offline", group="north"}': "100000",
    "umbel_alerts_evaluator{}": "1",
    "umbel_backup_last_success_timestamp_seconds{}": "100000",
    "umbel_backup_max_age_seconds{}": "100000",
    "umbel_mqtt_opened_total{}": "0+100000",
    'umbel_shard_commit_seconds_bucket{le="0.1"}': "0+100000",
    'umbel_shard_commit_seconds_bucket{le="+Inf"}': "0+100000",
}

Labels = dict[str, str]


def scraped(series: str, target: Labels) -> str:
    """Add target labels to a series. Like Prometheus, rename a label of the series that the target also has."""
    name, _, own = series.removesuffix("}").partition("{")
    own = re.sub(rf"\b({'|'.join(target)})=", r"exported_\1=", own)
    added = ", ".join(f'{label}="{value}"' for label, value in target.items())
    return f"{name}{{{added}, {own}}}"


def promtool_test(suite: dict[str, Any], folder: Path) -> None:
    file = folder / "test.yml"
    file.write_text(yaml.safe_dump(suite))
    subprocess.run(["promtool", "test", "rules", file], check=True)


def move_to_production(test: dict[str, Any]) -> None:
    for series in test["input_series"]:
        series["series"] = scraped(series["series"], PRODUCTION)

    for check in test.get("alert_rule_test", []):
        for alert in check["exp_alerts"]:
            labels = alert["exp_labels"]
            if "service" in labels:
                labels["exported_service"] = labels["service"]
            labels |= PRODUCTION

    for check in test.get("promql_expr_test", []):
        for sample in check["exp_samples"]:
            sample["labels"] = scraped(sample["labels"], PRODUCTION)


@pytest.mark.parametrize("file", RULE_TESTS, ids=lambda file: file.name)
def test_each_alert_fires_for_its_own_cluster_beside_healthy_ones(file: Path, tmp_path: Path) -> None:
    suite = yaml.safe_load(file.read_text()) | {"rule_files": [str(RULES_FILE)]}
    # A cluster that was never scraped has no labels that an alert could name.
    suite["tests"] = [test for test in suite["tests"] if test["input_series"]]

    for test in suite["tests"]:
        move_to_production(test)
        test["input_series"] += [
            {"series": scraped(series, neighbor | {"instance": "a"}), "values": f"{values}x1500"}
            for neighbor in NEIGHBORS
            for series, values in HEALTHY.items()
        ]

    promtool_test(suite, tmp_path)


def test_each_alert_fires_in_a_rule_test() -> None:
    tests = [test for file in RULE_TESTS for test in yaml.safe_load(file.read_text())["tests"]]
    fired = {check["alertname"] for test in tests for check in test["alert_rule_test"] if check["exp_alerts"]}

    assert fired == {rule["alert"] for rule in RULES if "alert" in rule}


def test_no_rule_combines_series_of_different_clusters() -> None:
    """Covers the conditions that suppress an alert, which a healthy neighbor never meets."""
    for rule in RULES:
        expression = rule["expr"].removesuffix(' or on () absent(up{job="umbel"})')
        assert not re.search(r"\b(sum|min|max|avg|count|group|absent) ?\(", expression)
        for labels in re.findall(r"\b(?:by|on) ?\((.*?)\)", expression):
            assert set(PRODUCTION) <= set(labels.split(", ")), expression


@pytest.mark.parametrize("target", [PRODUCTION, {}], ids=["labeled", "unlabeled"])
def test_each_panel_shows_only_the_selected_cluster(target: Labels, tmp_path: Path) -> None:
    selected = target | {"job": "umbel", "instance": "a"}
    others = [selected | neighbor for neighbor in NEIGHBORS] + [selected | {"job": "machines"}]
    # Grafana expands a variable without options to nothing.
    values = dict.fromkeys(PRODUCTION, "") | selected | {"__rate_interval": "5m"}
    queries = [query["expr"] for panel in DASHBOARD["panels"] for query in panel.get("targets", [])]
    queries = [re.sub(r"\$(\w+)", lambda variable: values[variable[1]], query) for query in queries]

    # One series for each selector, with the first value that the selector accepts for each of the metric's labels.
    series = set()
    for name, matchers in re.findall(r"\b(up|umbel_\w+)(?:\{(.*?)\})?", " ".join(queries)):
        own = [
            f'{label}="{value}"' for label, value in re.findall(r'(\w+)=~?"([^"|]*)', matchers) if label not in values
        ]
        for bucket in [['le="1"'], ['le="+Inf"']] if name.endswith("_bucket") else [[]]:
            series.add(f"{name}{{{', '.join(own + bucket)}}}")

    def expect_panels(targets: list[Labels], count: int) -> dict[str, Any]:
        inputs = [{"series": scraped(one, labels), "values": "1+1x5"} for one in series for labels in targets]
        samples = [{"labels": "{}", "value": 1}] * count
        checks = [{"expr": f"group({query})", "eval_time": "5m", "exp_samples": samples} for query in queries]
        return {"interval": "1m", "input_series": inputs, "promql_expr_test": checks}

    promtool_test({"tests": [expect_panels([selected], 1), expect_panels(others, 0)]}, tmp_path)


def test_the_dashboard_selects_one_cluster_that_runs_umbel() -> None:
    variables = {variable["name"]: variable for variable in DASHBOARD["templating"]["list"]}

    for label in ["job", *PRODUCTION]:
        assert not variables[label]["multi"]
        assert not variables[label]["includeAll"]
        assert variables[label]["query"]["query"].startswith("label_values(umbel_build_info")
    assert "allValue" not in variables["instance"]
