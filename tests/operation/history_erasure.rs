//! Erasure of history, and the history of IDs without a record.

use std::{fs, path::Path};

use serde_json::{Value, json};
use umbel_tests::{ClickHouseServer, Cluster, ClusterOptions, Member, Session, eventually};

/// Returns whether any file below `path` contains the text.
pub(crate) fn contains(path: &Path, text: &str) -> bool {
    if let Ok(entries) = fs::read_dir(path) {
        return entries.flatten().any(|entry| contains(&entry.path(), text));
    }
    String::from_utf8_lossy(&fs::read(path).unwrap_or_default()).contains(text)
}

pub(crate) fn wait_for_purge(node: &Member, device: &str) {
    eventually("the erased data is purged", || {
        let status = ctl(node, &format!("device erase-history {device} --status"));
        status.contains("is complete").then_some(())
    });
}

pub(crate) fn erase(node: &Member, device: &str) {
    ctl(node, &format!("device erase-history {device}"));
}

fn ctl(node: &Member, line: &str) -> String {
    let line = format!("ctl --server {} {line}", node.server());
    let output = node.umbel(&line.split(' ').collect::<Vec<_>>());
    assert_eq!(output.code, Some(0), "{line}: {output:?}");
    output.out
}

fn get(node: &Member, path: &str) -> Value {
    node.get(&format!("/api/v1/{path}")).unwrap()
}

fn put(node: &Member, path: &str, body: &Value) {
    let headers = [("content-type", "application/json")];
    let response = node
        .http(
            "PUT",
            &format!("/api/v1/{path}"),
            &headers,
            body.to_string().as_bytes(),
        )
        .unwrap();
    assert!(response.status < 300, "{}", response.text());
}

fn exported(node: &Member, query: &str) -> Vec<String> {
    let csv = ctl(node, &format!("history --query={query} --export csv"));
    let devices = csv
        .lines()
        .skip(1)
        .filter_map(|line| line.split(',').next());
    let mut devices: Vec<_> = devices.map(str::to_owned).collect();
    devices.dedup();
    devices
}

fn start(extra_config: &'static str) -> Cluster {
    Cluster::with(ClusterOptions {
        nodes: 1,
        shards: 2,
        extra_config,
        ..ClusterOptions::default()
    })
}

/// Records three tanks, of which only `tank-b` is registered, and then erases that one.
fn export_and_erase(node: &Member) {
    eventually("the history is readable", || {
        node.get("/api/v1/history/outages")
    });
    put(
        node,
        "streams/radio",
        &json!({"spec": {"topics": ["radio/{device}/up"]}}),
    );
    put(node, "devices/tank-b", &json!({"site": "hq"}));
    let mut gateway = node.connect(Session::new("gateway"));
    let all = ["tank-a", "tank-b", "tank-c"];
    eventually("the stream stores the reports", || {
        for device in all {
            gateway.publish(&format!("radio/{device}/up"), r#"{"level":40}"#);
        }
        let chart = get(node, "history?metric=level&q=tank-a&step=200y");
        (chart["points"][0]["max"] == 40.0 && chart["missing_nodes"] == json!([])).then_some(())
    });
    assert_eq!(exported(node, "*"), all);
    assert_eq!(exported(node, "site:hq"), ["tank-b"]);
    assert_eq!(exported(node, "-site:hq"), ["tank-a", "tank-c"]);

    put(node, "devices/tank-d", &json!({}));
    gateway.publish("radio/tank-d/up", r#"{"level":40}"#);
    ctl(node, "device delete tank-d");
    assert_eq!(exported(node, "*"), all);
    assert_eq!(
        exported(node, "-site:hq --include-deleted"),
        ["tank-a", "tank-c", "tank-d"]
    );

    ctl(node, "device delete tank-b --history");
    assert_eq!(exported(node, "*"), ["tank-a", "tank-c"]);
    let timeline = node.http("GET", "/api/v1/devices/tank-b/timeline", &[], b"");
    assert_eq!(timeline.unwrap().status, 404);
    wait_for_purge(node, "tank-b");
}

/// An unregistered ID loses its values, and its later reports are stored.
fn erase_and_continue(node: &Member) {
    let mut gateway = node.connect(Session::new("gateway"));
    erase(node, "tank-a");
    gateway.publish("radio/tank-a/up", r#"{"pressure":2}"#);

    let latest = get(node, "devices/tank-a/metrics");
    assert!(
        latest["metrics"]
            .as_object()
            .unwrap()
            .keys()
            .eq(["pressure"]),
        "{latest}"
    );
    let csv = ctl(node, "history tank-a --export csv");
    assert!(csv.contains("pressure") && !csv.contains("level"), "{csv}");
}

#[test]
fn an_export_includes_unregistered_ids_and_an_erasure_removes_a_device_from_the_disk() {
    let cluster = start("");
    let node = cluster.node(0);
    export_and_erase(node);

    let files = node.folder().join("data/history");
    assert!(contains(&files, "tank-a") && !contains(&files, "tank-b"));
    erase_and_continue(node);
}

#[test]
#[ignore = "system: needs chdb"]
fn an_export_includes_unregistered_ids_and_an_erasure_removes_a_device_from_clickhouse() {
    let server = ClickHouseServer::start();
    let cluster = start(server.config().leak());
    let node = cluster.node(0);
    export_and_erase(node);

    let devices = server
        .sql("SELECT device FROM umbel.reports UNION DISTINCT SELECT device FROM umbel.timeline");
    assert!(
        devices.contains("tank-a") && !devices.contains("tank-b"),
        "{devices}"
    );
    erase_and_continue(node);
}

#[test]
#[ignore = "slow"]
fn an_erasure_stays_pending_while_a_disabled_store_has_files() {
    let cluster = start("[history]\nenabled = false\n");
    let node = cluster.node(0);
    let files = node.folder().join("data/history");
    fs::create_dir_all(files.join("samples")).unwrap();
    fs::write(files.join("samples/1.journal"), "oven").unwrap();

    erase(node, "oven");
    eventually("the task logs the cause", || {
        node.log()
            .contains("set `history.enabled` again")
            .then_some(())
    });
    assert_eq!(get(node, "devices/oven/history/erasure")["purged"], false);

    fs::remove_dir_all(files).unwrap();
    wait_for_purge(node, "oven");
}
