//! The counters that clients remember, across restores.

use std::{
    fs,
    time::{Duration, Instant},
};

use serde_json::{Value, json};
use umbel_tests::{ConfiguredNode, Session, TEST_TIMEOUT, eventually};

use super::backup::{CONFIG, back_up, get, send, succeed};

const RISE_TIME: Duration = Duration::from_secs(2);

fn save(node: &ConfiguredNode, name: &str) -> String {
    let file = node.folder().join(name).display().to_string();
    fs::rename(back_up(node), &file).unwrap();
    file
}

fn restore(node: &mut ConfiguredNode, file: &str) {
    node.send_sigterm();
    assert_eq!(node.wait_for_exit(), Some(0));
    fs::remove_dir_all(node.folder().join("data")).unwrap();
    let config = node.folder().join("umbel.toml").display().to_string();
    succeed(&["restore", "--in", file, "--config", &config]);
    node.start_again();
}

/// Changes everything about a device once, and returns its counters.
fn change(node: &ConfiguredNode, device: &str, value: usize) -> Vec<u64> {
    let path = format!("devices/{device}");
    let shadows = ["$classic", "named", "deleted"].map(|name| format!("{path}/shadows/{name}"));
    let text = value.to_string();
    send(node, "PUT", &path, &json!({"tags": {"value": text}}));
    let device_type = format!("types/{device}");
    send(
        node,
        "PUT",
        &device_type,
        &json!({"spec": {"description": text}}),
    );
    let mut counters = Vec::new();
    for shadow in &shadows {
        send(node, "PUT", shadow, &json!({"desired": {"value": value}}));
        counters.push(get(node, shadow)["version"].clone());
    }
    let deletion = node.http("DELETE", &format!("/api/v1/{}", shadows[2]), &[], b"");
    assert!(deletion.status < 300, "{}", deletion.text());

    let address = node.listener_address("apps");
    let mut backend = Session::new("backend.1");
    assert_eq!(backend.try_open(address), Some(0));
    backend.subscribe(&format!("$aws/events/presence/connected/{device}"), 1);
    let mut session = Session::new(device);
    assert_eq!(session.try_open(node.listener_address("mqtt")), Some(0));
    let event: Value =
        serde_json::from_str(&backend.message(TEST_TIMEOUT).unwrap().payload).unwrap();
    session.disconnect();

    let record = get(node, &path);
    counters.extend([
        event["versionNumber"].clone(),
        record["epoch"].clone(),
        record["revision"].clone(),
        get(node, &device_type)["revision"].clone(),
    ]);
    counters
        .iter()
        .map(|counter| counter.as_u64().unwrap())
        .collect()
}

#[test]
fn counters_rise_across_restores_in_any_order() {
    let apps =
        "[[listener]]\nname = 'apps'\nkind = 'tcp'\nbind = '127.0.0.1:0'\nidentity = 'anonymous'\n";
    let mut node = ConfiguredNode::start(&format!("{apps}{CONFIG}"), |_| {});
    change(&node, "door", 0);
    let older = save(&node, "older");
    for value in 1..20 {
        change(&node, "door", value);
    }
    let newer = save(&node, "newer");

    // No backup has the device `late`.
    let change_all = |node: &ConfiguredNode, value| {
        ["door", "late"]
            .map(|device| change(node, device, value))
            .concat()
    };
    let mut seen = change_all(&node, 20);
    for (value, backup) in (21..).zip([&older, &newer, &older, &older]) {
        let stale_tag = format!("\"{}\"", get(&node, "devices/late")["revision"]);
        // The floor rises with the clock, and must have passed the changes since the last restore.
        let changed_at = Instant::now();
        eventually("the floor has risen", || {
            (changed_at.elapsed() > RISE_TIME).then_some(())
        });
        restore(&mut node, backup);

        let next = change_all(&node, value);
        let has_risen = seen.iter().zip(&next).all(|(old, new)| new > old);
        assert!(has_risen, "{backup}: {seen:?}, then {next:?}");
        assert!(next[0] < 1 << 31);
        let stale = node.http(
            "DELETE",
            "/api/v1/devices/late",
            &[("if-match", &stale_tag)],
            b"",
        );
        assert_eq!(stale.status, 412);
        seen = next;
    }
}

#[test]
fn a_restore_keeps_the_last_connection_of_a_device_with_large_attributes() {
    let mut node = ConfiguredNode::start(CONFIG, |_| {});
    let tags = json!({"first": "a".repeat(120), "second": "b".repeat(120)});
    send(&node, "PUT", "devices/door", &json!({ "tags": tags }));
    let mut session = Session::new("door");
    assert_eq!(session.try_open(node.listener_address("mqtt")), Some(0));
    session.disconnect();
    let before = eventually("the device is offline", || {
        Some(get(&node, "devices/door")).filter(|device| device["state"] == "offline")
    });

    let backup = save(&node, "backup");
    restore(&mut node, &backup);
    let after = get(&node, "devices/door");
    assert_eq!(after["tags"], tags);
    assert_eq!(after["state"], "offline");
    assert_eq!(after["reason"], before["reason"]);
}
