//! The files of `node/deploy`: checked by the programs that read them, and against a node that runs.

use std::{fs, process::Command};

use umbel_tests::{Node, RawMqtt, check_metric_labels, deploy, eventually, outcome};

#[test]
#[ignore = "system: needs promtool"]
fn promtool_accepts_configuration_and_rules_and_their_tests_pass() {
    let folder = deploy("prometheus");
    for arguments in [
        &["check", "config", "prometheus.yml"][..],
        &["check", "rules", "--lint=all", "--lint-fatal", "alerts.yml"],
        &["test", "rules", "alerts_test.yml", "alerts_daily_test.yml"],
    ] {
        let mut promtool = Command::new("promtool");
        let output = outcome(promtool.args(arguments).current_dir(&folder), "");
        assert_eq!(
            output.code,
            Some(0),
            "{arguments:?}: {} {}",
            output.out,
            output.error
        );
    }
}

/// A startup failure may be transient, and no operator may be present when it clears.
#[test]
fn systemd_restarts_a_node_without_a_limit() {
    let unit = fs::read_to_string(deploy("umbel.service")).unwrap();
    let section = |name: &str| {
        let (_, rest) = unit.split_once(&format!("[{name}]\n")).unwrap();
        rest.split("\n[").next().unwrap().to_owned()
    };
    let has_line = |name: &str, line: &str| section(name).lines().any(|actual| actual == line);
    assert!(has_line("Unit", "StartLimitIntervalSec=0"), "{unit}");
    assert!(has_line("Service", "Restart=on-failure"), "{unit}");
}

#[test]
fn dashboard_and_alerts_name_only_metrics_and_labels_that_exist() {
    let node = Node::start();
    let device = RawMqtt::connected(node.endpoints.mqtt, "canary", 60);
    drop(device);
    eventually("the device is offline", || {
        let device = node.get("/api/v1/devices/canary");
        (device["state"] == "offline").then_some(())
    });
    let json = [("content-type", "application/json")];
    let path = "/api/v1/devices/canary/shadows/$classic";
    let written = node.http("PUT", path, &json, b"{\"desired\":{\"n\":1}}");
    assert_eq!(written.status, 201, "{}", written.text());
    node.http(
        "PATCH",
        "/api/v1/devices/canary",
        &json,
        b"{\"region\":\"north\"}",
    );
    let page = eventually("its region is counted", || {
        Some(node.http("GET", "/metrics", &[], b"").text()).filter(|page| page.contains("north"))
    });
    // The page lacks cluster-only metrics and those of events that have not occurred yet.
    let (compared, unseen) = check_metric_labels(&page);
    assert!(compared > 20, "{compared} matchers compared");
    for name in &unseen {
        let optional_prefixes = [
            "umbel_gossip_",
            "umbel_cluster_",
            "umbel_link_",
            "umbel_mqtt_messages_dropped",
            "umbel_http_panics",
            // These need a sink or a site. The sink and site tests check them.
            "umbel_sink_",
            "umbel_site_",
            // Measured at checkpoints.
            "umbel_state_size",
        ];
        assert!(
            optional_prefixes
                .iter()
                .any(|prefix| name.starts_with(prefix)),
            "{name} is not exported"
        );
    }
}
