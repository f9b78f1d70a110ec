//! G9: the memory of a node does not grow with the events that a shard stores.

use std::fs;

use umbel_tests::{ConfiguredNode, eventually};

const CONFIG: &str = r#"
[[listener]]
name = "mqtt"
kind = "tcp"
bind = "127.0.0.1:0"
identity = "anonymous"
[cluster]
shards = 1
snapshot_bytes = "120MiB"
[storage]
cache = "4MiB"
[quotas]
event_bytes_per_device_per_minute = "1GiB"
"#;
const JSON: [(&str, &str); 1] = [("content-type", "application/json")];
const SHARD_BYTES: u64 = 120 << 20;

fn peak_memory(node: &ConfiguredNode) -> u64 {
    let status = fs::read_to_string(format!("/proc/{}/status", node.pid())).unwrap();
    let (_, rest) = status.split_once("VmHWM:").unwrap();
    let kib: u64 = rest.split_whitespace().next().unwrap().parse().unwrap();
    kib << 10
}

/// Stores 800 KB of events. A retry is idempotent.
fn post_events(node: &ConfiguredNode, batch: u32) {
    let text = "x".repeat(8_000);
    let event = |n| format!(r#"{{"id":"{batch}-{n}","kind":"k","data":{{"a":"{text}"}}}}"#);
    let events: Vec<_> = (0..100).map(event).collect();
    let body = format!(r#"{{"events":[{}]}}"#, events.join(","));
    eventually("the events are stored", || {
        let response = node.http(
            "POST",
            "/api/v1/devices/busy/events",
            &JSON,
            body.as_bytes(),
        );
        (response.status < 300).then_some(())
    });
}

#[test]
fn g9_a_snapshot_does_not_load_its_shard_into_memory() {
    let node = ConfiguredNode::start(CONFIG, |_| {});
    node.http("PUT", "/api/v1/devices/busy", &JSON, b"{}");
    (0..145).for_each(|batch| post_events(&node, batch));
    let snapshot = node
        .folder()
        .join("data/state/snapshots/shard-00000.snapshot");
    assert!(!snapshot.exists());
    let before = peak_memory(&node);
    (145..160).for_each(|batch| post_events(&node, batch));
    eventually("the snapshot is written", || {
        snapshot.exists().then_some(())
    });
    let growth = peak_memory(&node).saturating_sub(before);
    assert!(growth < SHARD_BYTES / 4, "{growth} bytes");
}
