//! Configurations reach devices while owners die.

use std::{fs, time::Duration};

use serde_json::{Value, json};
use umbel_tests::{Cluster, ClusterOptions, Member, Session, eventually, umbel};

/// Number of offline devices. Three more are connected.
const OFFLINE_DEVICES: usize = 60;
/// Slows distribution, so that the kill interrupts it.
const RATE_LIMIT_CONFIG: &str = "[configurations]\ndevices_per_second = 10\n";

fn apply(node: &Member, versions: &Value) {
    let file = node.folder().join("cameras.json");
    let spec = json!({"type": "camera", "versions": versions});
    let resource = json!({"kind": "configuration", "name": "cameras", "spec": spec});
    fs::write(&file, resource.to_string()).unwrap();
    let (server, file) = (node.server(), file.display().to_string());
    let output = umbel(&["ctl", "--server", &server, "apply", "-f", &file]);
    assert_eq!(output.code, Some(0), "{output:?}");
}

fn register(node: &Member, id: &str) {
    let json = [("content-type", "application/json")];
    let path = format!("/api/v1/devices/{id}");
    eventually(format!("{id} is registered"), || {
        let response = node
            .http("PUT", &path, &json, br#"{"type":"camera"}"#)
            .ok()?;
        (response.status < 300).then_some(())
    });
}

/// Applies and reports deltas until the device runs `version`.
fn follow(id: &str, session: &mut Session, version: &str) {
    let topic = format!("$aws/things/{id}/shadow/name/config/update");
    eventually(format!("{id} runs {version}"), || {
        let delta = session.message(Duration::from_millis(200))?;
        let delta: Value = serde_json::from_str(&delta.payload).unwrap();
        let reported = json!({"state": {"reported": delta["state"]}});
        session.publish(&topic, &reported.to_string());
        (delta["state"]["version"] == version).then_some(())
    });
}

fn desired_version(node: &Member, id: &str) -> Option<String> {
    let shadow = node.get(&format!("/api/v1/devices/{id}/shadows/config"))?;
    shadow["desired"]["version"].as_str().map(str::to_owned)
}

#[test]
#[ignore = "slow"]
fn devices_follow_a_change_although_an_owner_is_killed_in_the_middle() {
    let mut cluster = Cluster::with(ClusterOptions {
        extra_config: RATE_LIMIT_CONFIG,
        ..ClusterOptions::default()
    });
    let killed = cluster.owner_of("camera-0");
    let [first, second] = cluster.other_indices(killed)[..] else {
        panic!("three nodes")
    };
    for n in 0..OFFLINE_DEVICES {
        register(cluster.node(first), &format!("camera-{n}"));
    }
    let ids = [0, 1, 2].map(|n| format!("live-{n}"));
    let mut sessions = Vec::new();
    for (id, node) in ids.iter().zip([first, second, first]) {
        register(cluster.node(first), id);
        let mut session = cluster.node(node).connect(Session::new(id));
        session.subscribe(
            &format!("$aws/things/{id}/shadow/name/config/update/delta"),
            1,
        );
        sessions.push(session);
    }
    apply(cluster.node(first), &json!({"v1.0": {"interval": 30}}));
    for (id, session) in ids.iter().zip(&mut sessions) {
        follow(id, session, "v1.0");
    }
    apply(
        cluster.node(first),
        &json!({"v1.0": {"interval": 30}, "v1.1": {"interval": 60}}),
    );
    let offline_ids: Vec<_> = (0..OFFLINE_DEVICES)
        .map(|n| format!("camera-{n}"))
        .collect();
    eventually("some shadows have the next version", || {
        let mut offline_ids = offline_ids.iter().take(12);
        offline_ids
            .any(|id| desired_version(cluster.node(first), id).as_deref() == Some("v1.1"))
            .then_some(())
    });
    cluster.node_mut(killed).kill();
    for (id, session) in ids.iter().zip(&mut sessions) {
        follow(id, session, "v1.1");
    }
    for id in offline_ids.iter().chain(&ids) {
        eventually(format!("{id} is told"), || {
            (desired_version(cluster.node(second), id)? == "v1.1").then_some(())
        });
    }
    eventually("all are counted", || {
        let progress = cluster.node(second).get("/api/v1/cluster/configurations")?;
        let numbers = ["following", "waiting", "complete"].map(|name| progress[name].clone());
        (numbers == [json!(3), json!(OFFLINE_DEVICES), json!(true)]).then_some(())
    });
    let device = cluster.node(second).get("/api/v1/devices/live-0").unwrap();
    assert_eq!(device["config_version"], 1_000_001);
    assert_eq!(device["configuration"], "v1.1");
}
