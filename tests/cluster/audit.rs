//! The audit log during node failures.

use serde_json::{Value, json};
use umbel_tests::{Cluster, Member, eventually, umbel};

const MERGE: [(&str, &str); 1] = [("content-type", "application/merge-patch+json")];

/// Changes a device through a node until the change is confirmed, as a script would.
fn change(node: &Member, number: usize) {
    let body = json!({ "attributes": { "n": number.to_string() } }).to_string();
    eventually(format!("change {number} is made"), || {
        let response = node.http("PATCH", "/api/v1/devices/lamp", &MERGE, body.as_bytes());
        (response.ok()?.status == 200).then_some(())
    });
}

/// Returns the numbers in the audit log, oldest first, or `None` while a shard is unavailable.
fn audited_numbers(node: &Member) -> Option<Vec<usize>> {
    let server = node.server();
    let arguments = [
        "ctl", "--server", &server, "-o", "json", "audit", "--device", "lamp", "--since", "1h",
        "--all",
    ];

    let output = umbel(&arguments);
    let output: Value = serde_json::from_str(&output.out).ok()?;
    if output.get("missing_shards").is_some() {
        return None;
    }

    let entries = output["items"].as_array()?.iter().rev();
    let numbers =
        entries.filter_map(|entry| entry["after"]["attributes"]["n"].as_str()?.parse().ok());
    Some(numbers.collect())
}

/// G1: a change that was confirmed is in the log, whichever nodes died since.
#[test]
fn the_audit_log_keeps_all_changes_in_order_across_a_node_kill() {
    let mut cluster = Cluster::start();
    let created = cluster.node(0).http(
        "PUT",
        "/api/v1/devices/lamp",
        &[("content-type", "application/json")],
        b"{}",
    );
    assert_eq!(created.unwrap().status, 201);
    for number in 0..60 {
        change(cluster.node(number % 3), number);
    }

    let owner = cluster.owner_of("lamp");
    cluster.node_mut(owner).kill();
    let others = cluster.other_indices(owner);
    for number in 60..100 {
        change(cluster.node(others[number % 2]), number);
    }

    let expected: Vec<usize> = (0..100).collect();
    for n in &others {
        let numbers = eventually(format!("node {n} reads the whole log"), || {
            audited_numbers(cluster.node(*n))
        });
        assert_eq!(numbers, expected);
    }

    cluster.node_mut(owner).start();
    cluster.wait_until_stable();
    let numbers = eventually("the restarted node reads the audit log", || {
        audited_numbers(cluster.node(owner))
    });
    assert_eq!(numbers, expected);
}
