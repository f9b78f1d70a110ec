//! Observability: bounded metric cardinality and protection against log injection.

use std::{collections::BTreeSet, process::Command};

use umbel_tests::{Node, RawMqtt, eventually, outcome};

/// Series of the metrics page.
fn series(node: &Node) -> BTreeSet<String> {
    let page = node.http("GET", "/metrics", &[], b"").text();
    page.lines()
        .filter(|line| !line.starts_with('#') && !line.is_empty())
        .map(|line| line.rsplit_once(' ').unwrap().0.to_owned())
        .collect()
}

fn follows_naming_convention(name: &str, kind: &str) -> bool {
    let plain = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit() || c == '_';
    let counter = name.ends_with("_total");
    name.starts_with("umbel_") && name.chars().all(plain) && counter == (kind == "counter")
}

#[test]
fn metrics_are_named_by_the_convention_and_do_not_grow_with_the_fleet() {
    let node = Node::start();
    let come_and_go = |first: u32| {
        let crowd: Vec<RawMqtt> = (first..first + 100)
            .map(|n| RawMqtt::connected(node.endpoints.mqtt, &format!("canary-device-{n}"), 60))
            .collect();
        drop(crowd);
        for n in first..first + 100 {
            eventually("the device is offline", || {
                let device = node.get(&format!("/api/v1/devices/canary-device-{n}"));
                (device["state"] == "offline").then_some(())
            });
        }
    };
    // Warm up with many devices, so that every possible series exists.
    come_and_go(0);
    let before = series(&node);
    come_and_go(100);
    let after = series(&node);
    // Each inter-node request type gets a series on first use, and disconnects are resent only if
    // some were delayed.
    let is_of_crowds = |series: &&String| series.starts_with("umbel_fleet_forward");
    let new: Vec<_> = after
        .difference(&before)
        .filter(|series| !is_of_crowds(series))
        // The series of a built-in rule appear with its first evaluation that finds devices, which a timer starts.
        .filter(|series| !series.starts_with("umbel_alert"))
        .collect();
    assert!(new.is_empty(), "new series: {new:?}");
    let page = node.http("GET", "/metrics", &[], b"").text();
    assert!(!page.contains("canary"), "a device is in the metrics");
    for line in page.lines() {
        let Some(kind) = line.strip_prefix("# TYPE ") else {
            continue;
        };
        let (name, kind) = kind.split_once(' ').unwrap();
        assert!(follows_naming_convention(name, kind), "{kind} {name}");
        assert!(
            page.contains(&format!("# HELP {name} ")),
            "{name} has no help"
        );
    }
    // The log must not have a line for each of the 200 devices.
    assert!(
        node.log().matches("canary-device").count() < 10,
        "the log names every device"
    );
    assert!(node.log().lines().count() < 60);
}

/// A rule that adds or compares a missing series can never fire.
#[test]
fn every_counter_used_by_an_alert_exists_at_startup() {
    let rules = concat!(
        env!("CARGO_MANIFEST_DIR"),
        "/../node/deploy/prometheus/alerts.yml"
    );
    let rules = std::fs::read_to_string(rules).unwrap();
    let node = Node::start();
    let exported = series(&node);
    let is_exported = |name: &str| exported.iter().any(|series| series.starts_with(name));
    // A standalone node has no link or gossip metrics.
    let words = rules.split(|c: char| !c.is_ascii_alphanumeric() && c != '_');
    let missing: BTreeSet<&str> = words
        .filter(|word| word.starts_with("umbel_") && word.ends_with("_total"))
        .filter(|name| !name.starts_with("umbel_link") && !name.starts_with("umbel_gossip"))
        // Sink counters are created with the sink. The sink tests check them.
        .filter(|name| !name.starts_with("umbel_sink_"))
        .filter(|name| !is_exported(name))
        .collect();
    assert!(missing.is_empty(), "{missing:?}");
}

#[test]
fn no_client_id_can_forge_a_line_of_the_log() {
    let node = Node::with(&[("UMBEL__LOG__LEVEL", "debug,umbel_mqtt=trace")]);
    let forged = "x\r\n{\"level\":\"ERROR\",\"message\":\"forged\"}\u{1b}[31m";
    for level in [4, 5] {
        let mut client = RawMqtt::open(node.endpoints.mqtt);
        client.send(&umbel_tests::connect_packet(level, forged, 60, 0x02));
        drop(client.packet());
        client.reset();
    }
    // An unusual but valid client ID, disconnected through the API.
    let mut odd_client = RawMqtt::connected(node.endpoints.mqtt, "odd id; <b>", 60);
    let kicked = node.http("DELETE", "/api/v1/clients/odd%20id%3B%20%3Cb%3E", &[], b"");
    assert_eq!(kicked.status, 204, "{}", kicked.text());
    assert!(odd_client.is_closed_by_peer());
    let log = node.log();
    assert!(!log.contains('\u{1b}'), "an escape sequence is in the log");
    for line in log.lines() {
        let line: serde_json::Value =
            serde_json::from_str(line).unwrap_or_else(|e| panic!("{e}: {line}"));
        assert_ne!(line["message"], "forged");
    }
    // A client ID must not inject escape sequences into the operator's terminal either.
    let server = format!("http://{}", node.endpoints.http);
    let mut list = Command::new(umbel_tests::program("umbel"));
    let output = outcome(list.args(["ctl", "--server", &server, "clients"]), "");
    assert_eq!(output.code, Some(0), "{}", output.error);
    assert!(!output.out.contains('\u{1b}'));
}
