//! Two of three are gone.

use serde_json::json;
use umbel_tests::{Cluster, Plan, Session, eventually};

/// F5, G1, G10, G12: no quorum is a refusal at once and never a stale success; afterwards everything acknowledged is there.
#[test]
fn f5_without_a_majority_everything_is_refused_and_afterwards_nothing_is_missing() {
    let mut cluster = Cluster::start();
    let devices: Vec<String> = (0..12).map(|n| format!("camera-{n}")).collect();
    let versions: Vec<u64> = devices
        .iter()
        .map(|device| {
            cluster.node(0).updated(device, &json!({ "n": 1 }));
            cluster.node(1).updated(device, &json!({ "n": 2 }))
        })
        .collect();
    cluster.node_mut(1).kill();
    cluster.node_mut(2).kill();
    let (mut reads, mut writes) = (0, 0);
    // Until the last lease is over an owner may still answer reads, and they are right.
    for device in &devices {
        let path = format!("/api/v1/devices/{device}/shadows/$classic");
        eventually("reads are refused", || {
            let answer = cluster.node(0).http("GET", &path, &[], b"").unwrap();
            if answer.status == 200 {
                assert_eq!(answer.json()["desired"]["n"], 2);
                return None;
            }
            assert_eq!(answer.status, 503, "{}", answer.text());
            assert!(answer.header("retry-after").is_some());
            reads += 1;
            Some(())
        });
        let (status, body) = cluster.node(0).update(device, &json!({ "n": 3 })).unwrap();
        assert_eq!(status, 503, "{body}");
        writes += 1;
    }
    assert!(reads >= 12 && writes >= 12);
    let health = cluster.node(0).http("GET", "/readyz", &[], b"").unwrap();
    assert_eq!(
        health.status,
        503,
        "ready without a quorum: {}",
        health.text()
    );
    // Nobody connects: an epoch could not be promised. MQTT 5 says so.
    let mut session = Session::new("newcomer");
    let code = session.try_open(cluster.node(0).at("mqtt"));
    assert!(code.is_none_or(|code| code >= 0x80), "let in with {code:?}");

    cluster.node_mut(1).start();
    for device in &devices {
        let shadow = cluster.node(0).shadow(device);
        assert!(shadow["desired"]["n"].as_u64() >= Some(2), "{shadow}");
    }
    cluster.node_mut(2).start();
    cluster.settled();
    for (device, version) in devices.iter().zip(versions) {
        for node in cluster.running() {
            let shadow = node.shadow(device);
            // An update that was refused without knowing may have happened, once.
            let now = shadow["version"].as_u64().unwrap();
            assert!(
                now == version || now == version + 1,
                "{shadow} after {version}"
            );
        }
        cluster.node(2).updated(device, &json!({ "n": 4 }));
    }
}

/// G1: everybody dies at once.
#[test]
fn after_all_three_were_killed_everything_acknowledged_is_there() {
    let mut cluster = Cluster::start();
    let versions: Vec<(String, u64)> = (0..12)
        .map(|n| format!("camera-{n}"))
        .map(|device| {
            let version = cluster.node(2).updated(&device, &json!({ "n": 1 }));
            (device, version)
        })
        .collect();
    for n in cluster.indices() {
        cluster.node_mut(n).kill();
    }
    for n in cluster.indices() {
        cluster.node_mut(n).start();
    }
    for (device, version) in versions {
        assert_eq!(cluster.node(0).shadow(&device)["version"], version);
    }
    cluster.settled();
}

/// As many versions as the lost nodes may have given before they died.
const HANDED_OUT: u64 = 100_000;

/// G3: two of three are lost for good: what the third holds becomes a new cluster, to which the old nodes are strangers.
#[test]
fn what_one_of_three_holds_becomes_a_new_cluster() {
    let mut cluster = Cluster::start();
    let devices: Vec<String> = (0..12).map(|n| format!("camera-{n}")).collect();
    let update = |device: &String| cluster.node(1).updated(device, &json!({ "n": 1 }));
    let versions: Vec<u64> = devices.iter().map(update).collect();
    let shown = |n: usize| cluster.node(n).get("/api/v1/cluster").unwrap();
    let (lost, numbers) = (shown(0)["id"].clone(), cluster.id(2));
    for n in cluster.indices() {
        cluster.node_mut(n).kill();
    }
    let config = cluster.node(0).config();
    let recover = ["cluster", "recover", "--config", &config];
    let warned = cluster.node(0).umbel(&recover);
    assert_eq!(warned.code, Some(1));
    let flag = "--other-nodes-are-lost";
    assert!(
        warned.error.contains(flag) && warned.error.contains("nothing was changed"),
        "{}",
        warned.error
    );
    let done = cluster.node(0).umbel(&[&recover[..], &[flag]].concat());
    assert_eq!(done.code, Some(0), "{}", done.error);
    assert!(!done.out.contains("LOST DATA"), "{}", done.out);
    cluster.node_mut(0).start();
    cluster.settled();
    assert_ne!(cluster.node(0).get("/api/v1/cluster").unwrap()["id"], lost);
    // An old node that comes back all the same is nobody's member.
    cluster.node_mut(1).start();
    let new = cluster.add();
    assert!(cluster.id(new) > numbers, "no number is given twice");
    eventually("the new node has its copies", || {
        let nodes = cluster.node(0).get("/api/v1/cluster/nodes")?;
        let nodes = nodes["items"].as_array()?;
        let whole = nodes.iter().filter(|node| node["copies"] == 6);
        (nodes.len() == 2 && whole.count() == 2).then_some(())
    });
    for (device, version) in devices.iter().zip(versions) {
        let now = cluster.node(new).shadow(device)["version"].as_u64();
        assert!(now > Some(version + HANDED_OUT), "{now:?} after {version}");
    }
    // A device may know a shadow that only the lost nodes had.
    let first = cluster.node(new).updated("unknown", &json!({ "n": 1 }));
    assert!(first > HANDED_OUT, "{first}");
}

/// A node that was let in and never ran has no copy of the map: it is no place to recover from, and nothing is lost by trying.
#[test]
fn a_node_without_the_map_refuses_to_recover_and_takes_part_when_the_others_return() {
    let mut cluster = Cluster::with(Plan {
        nodes: 1,
        ..Plan::default()
    });
    let (token, newcomer) = (cluster.token(), cluster.prepare());
    cluster.join(newcomer, &token);
    cluster.node_mut(0).kill();
    let config = cluster.node(newcomer).config();
    let recover = [
        "cluster",
        "recover",
        "--config",
        &config,
        "--other-nodes-are-lost",
    ];
    let refused = cluster.node(newcomer).umbel(&recover);
    assert_eq!(refused.code, Some(1), "{}", refused.out);
    for words in [
        "no intact replica of the cluster map",
        "nothing was changed",
    ] {
        assert!(refused.error.contains(words), "{}", refused.error);
    }
    cluster.node_mut(0).start();
    cluster.node_mut(newcomer).start();
    cluster.settled();
}
