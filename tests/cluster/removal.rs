//! The data that only one node stores, when that node is removed.

use std::{
    collections::BTreeSet,
    sync::atomic::{AtomicBool, Ordering},
};

use serde_json::{Value, json};
use umbel_tests::{Cluster, Member, Outcome, Receiver, Session, eventually};

const JSON: [(&str, &str); 1] = [("content-type", "application/json")];

pub(super) fn ctl(node: &Member, arguments: &[&str]) -> Outcome {
    node.umbel(&[&["ctl", "--server", &node.server(), "node"], arguments].concat())
}

pub(super) fn put(node: &Member, path: &str, body: &[u8]) {
    eventually(format!("PUT {path}"), || {
        let status = node.http("PUT", path, &JSON, body).ok()?.status;
        (status < 300).then_some(())
    });
}

/// Publishes the value of the metric `t`, and waits until the history has `count` samples.
pub(super) fn report(node: &Member, device: &str, value: u64, count: usize) {
    let mut session = node.connect(Session::new(device));
    let topic = format!("umbel/devices/{device}/telemetry");
    session.publish(&topic, &json!({ "t": value }).to_string());
    session.disconnect();
    eventually("the sample is in the history", || {
        (history(node, device)?["points"].as_array()?.len() == count).then_some(())
    });
}

pub(super) fn history(node: &Member, device: &str) -> Option<Value> {
    node.get(&format!(
        "/api/v1/devices/{device}/history?metric=t&from=-3d"
    ))
}

/// F28: the second node to leave is the heir of the first, so it passes on inherited data too.
#[test]
fn f28_planned_removals_keep_history_attachments_and_sink_records() {
    static IS_UP: AtomicBool = AtomicBool::new(false);
    let hook = Receiver::start(|_, _| {
        Some((
            if IS_UP.load(Ordering::Relaxed) {
                200
            } else {
                503
            },
            "",
        ))
    });
    let mut cluster = Cluster::start();
    let sink =
        json!({ "spec": { "type": "webhook", "url": hook.url("/"), "streams": ["telemetry"] } });
    put(
        cluster.node(0),
        "/api/v1/sinks/erp",
        sink.to_string().as_bytes(),
    );
    // The newest node is the preferred heir.
    let leavers = [1, 2].map(|n| (n, cluster.name_owned_by(n, "oven")));
    let picture = |device: &str| format!("/api/v1/devices/{device}/events/e/attachments/picture");
    // Larger than one chunk between nodes.
    let content: Vec<u8> = (0..600_000_u32).map(|n| (n % 251) as u8).collect();
    for (n, device) in &leavers {
        let node = cluster.node(*n);
        eventually("the sink runs on all nodes", || {
            let dead_letters = node.get("/api/v1/sinks/erp/dead-letters")?;
            (dead_letters["missing_nodes"] == json!([])).then_some(())
        });
        report(node, device, 20, 1);
        put(node, &picture(device), &content);
    }

    for (n, _) in &leavers {
        let id = cluster.id(*n).to_string();
        for verb in ["drain", "remove"] {
            let output = ctl(cluster.node(0), &[verb, &id, "--wait"]);
            assert_eq!(output.code, Some(0), "{output:?}");
        }
        assert_eq!(cluster.node_mut(*n).wait_for_exit(), Some(3));
    }

    let node = cluster.node(0);
    for (_, device) in &leavers {
        let series = history(node, device).unwrap();
        assert_eq!(series["points"].as_array().unwrap().len(), 1, "{series}");
        assert_eq!(series["missing_nodes"], json!([]));
        let download = node.http("GET", &picture(device), &[], b"").unwrap();
        assert!(download.body == content, "status {}", download.status);
    }
    let rejected = hook.received("/").len();
    IS_UP.store(true, Ordering::Relaxed);
    eventually("the sink gets the reports of both nodes", || {
        let accepted = hook.received("/").into_iter().skip(rejected);
        let ids: BTreeSet<_> = accepted
            .map(|request| request.json()["id"].to_string())
            .collect();
        (ids.len() == 2).then_some(())
    });
}

#[test]
#[ignore = "slow"]
fn f28_a_node_that_is_killed_during_its_handover_resumes_it_and_loses_nothing() {
    let mut cluster = Cluster::start();
    let (device, id) = (cluster.name_owned_by(2, "oven"), cluster.id(2));
    report(cluster.node(2), &device, 20, 1);
    // Enough files for many batches, so that the kill interrupts the handover.
    let paths: Vec<_> = (0..320)
        .map(|n| format!("/api/v1/devices/{device}/events/e{n}/attachments/picture"))
        .collect();
    for path in &paths {
        put(cluster.node(2), path, path.as_bytes());
    }

    let drained = ctl(cluster.node(0), &["drain", &id.to_string(), "--wait"]);
    assert_eq!(drained.code, Some(0), "{drained:?}");
    let removal = ctl(cluster.node(0), &["remove", &id.to_string()]);
    assert_eq!(removal.code, Some(0), "{removal:?}");
    eventually("the first attachments have moved", || {
        let nodes = cluster.node(0).get("/api/v1/cluster/nodes")?.to_string();
        let (_, progress) = nodes.split_once("attachments move to node ")?;
        (!progress.contains(": 0 files")).then_some(())
    });
    cluster.node_mut(2).kill();

    let series = eventually("the history responds", || history(cluster.node(0), &device));
    assert_eq!(series["missing_nodes"], json!([id]), "{series}");
    cluster.node_mut(2).spawn();
    assert_eq!(cluster.node_mut(2).wait_for_exit(), Some(3));

    let node = cluster.node(0);
    let series = eventually("no node is missing", || {
        history(node, &device).filter(|series| series["missing_nodes"] == json!([]))
    });
    assert_eq!(series["points"].as_array().unwrap().len(), 1, "{series}");
    for path in &paths {
        assert_eq!(node.http("GET", path, &[], b"").unwrap().text(), *path);
    }
}

#[test]
fn a_forced_removal_names_its_losses_and_lost_attachments_can_be_sent_again() {
    let mut cluster = Cluster::start();
    let (device, id) = (cluster.name_owned_by(2, "oven"), cluster.id(2));
    report(cluster.node(2), &device, 20, 1);
    let path = |name| format!("/api/v1/devices/{device}/events/e/attachments/{name}");
    for name in ["a", "b"] {
        put(cluster.node(2), &path(name), b"first");
    }
    let download = |node: &Member, name| {
        let response = node.http("GET", &path(name), &[], b"").unwrap();
        (response.status, response.text())
    };
    put(cluster.node(0), &path("a"), b"other");
    assert_eq!(download(cluster.node(0), "a"), (200, "first".to_owned()));
    let drained = ctl(cluster.node(0), &["drain", &id.to_string(), "--wait"]);
    assert_eq!(drained.code, Some(0), "{drained:?}");
    cluster.node_mut(2).kill();

    let node = cluster.node(0);
    let longer = node.http("PUT", &path("a"), &JSON, b"longer").unwrap();
    assert_eq!(longer.status, 503);
    put(node, &path("a"), b"first");
    assert_eq!(download(node, "a"), (200, "first".to_owned()));

    let remove = format!("/api/v1/cluster/nodes/{id}/remove");
    let refused = node.http("POST", &remove, &JSON, b"{}").unwrap();
    assert_eq!(refused.status, 409);
    assert!(refused.text().contains("lose its history"), "{refused:?}");
    let forced = eventually("the node is removed", || {
        let response = node
            .http("POST", &remove, &JSON, br#"{"force":true}"#)
            .ok()?;
        (response.status == 204).then_some(response)
    });
    let lost = forced.header("umbel-data-lost").unwrap();
    assert!(lost.contains("its history"), "{lost}");
    eventually("the history names the lost node", || {
        let series = history(node, &device)?;
        (series["lost_nodes"] == json!([id]) && series["missing_nodes"] == json!([])).then_some(())
    });
    assert_eq!(download(node, "b").0, 404);
    put(node, &path("b"), b"second");
    assert_eq!(download(cluster.node(1), "b"), (200, "second".to_owned()));
}
