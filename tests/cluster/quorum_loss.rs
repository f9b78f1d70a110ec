//! Quorum loss: two of three nodes fail.

use serde_json::json;
use umbel_tests::{Cluster, ClusterOptions, Member, Session, eventually};

/// F5, G1, G10, G12: without a quorum, requests fail immediately and never return stale data. After
/// recovery, all acknowledged writes are present.
#[test]
fn f5_quorum_loss_rejects_all_requests_and_loses_nothing() {
    let mut cluster = Cluster::start();
    let devices: Vec<String> = (0..12).map(|n| format!("camera-{n}")).collect();
    let versions: Vec<u64> = devices
        .iter()
        .map(|device| {
            cluster
                .node(0)
                .update_with_retry(device, &json!({ "n": 1 }));
            cluster
                .node(1)
                .update_with_retry(device, &json!({ "n": 2 }))
        })
        .collect();
    cluster.node_mut(1).kill();
    cluster.node_mut(2).kill();
    let (mut reads, mut writes) = (0, 0);
    // Until its lease expires, an owner may still serve correct reads.
    for device in &devices {
        let path = format!("/api/v1/devices/{device}/shadows/$classic");
        eventually("reads are refused", || {
            let response = cluster.node(0).http("GET", &path, &[], b"").unwrap();
            if response.status == 200 {
                assert_eq!(response.json()["desired"]["n"], 2);
                return None;
            }
            assert_eq!(response.status, 503, "{}", response.text());
            assert!(response.header("retry-after").is_some());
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
    // Connects fail, because no epoch can be committed. MQTT 5 reports that with a reason code.
    let mut session = Session::new("newcomer");
    let code = session.try_open(cluster.node(0).listener_address("mqtt"));
    assert!(
        code.is_none_or(|code| code >= 0x80),
        "accepted with {code:?}"
    );

    cluster.node_mut(1).start();
    for device in &devices {
        let shadow = cluster.node(0).shadow(device);
        assert!(shadow["desired"]["n"].as_u64() >= Some(2), "{shadow}");
    }
    cluster.node_mut(2).start();
    cluster.wait_until_stable();
    for (device, version) in devices.iter().zip(versions) {
        for node in cluster.running() {
            let shadow = node.shadow(device);
            // An update with an unknown outcome may have been applied once.
            let current_version = shadow["version"].as_u64().unwrap();
            assert!(
                current_version == version || current_version == version + 1,
                "{shadow} after {version}"
            );
        }
        cluster
            .node(2)
            .update_with_retry(device, &json!({ "n": 4 }));
    }
}

/// G1: all nodes are killed simultaneously.
#[test]
fn after_all_three_were_killed_everything_acknowledged_is_there() {
    let mut cluster = Cluster::start();
    let versions: Vec<(String, u64)> = (0..12)
        .map(|n| format!("camera-{n}"))
        .map(|device| {
            let version = cluster
                .node(2)
                .update_with_retry(&device, &json!({ "n": 1 }));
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
    cluster.wait_until_stable();
}

/// Upper bound on the versions that the lost nodes may have issued.
const VERSION_GAP: u64 = 100_000;

/// G3: two of three nodes are lost permanently. The third one's data becomes a new cluster, which
/// rejects the old nodes.
#[test]
#[ignore = "slow"]
fn a_new_cluster_is_recovered_from_one_surviving_node() {
    let mut cluster = Cluster::start();
    let devices: Vec<String> = (0..12).map(|n| format!("camera-{n}")).collect();
    let update = |device: &String| {
        cluster
            .node(1)
            .update_with_retry(device, &json!({ "n": 1 }))
    };
    let versions: Vec<u64> = devices.iter().map(update).collect();
    let cluster_view = |n: usize| cluster.node(n).get("/api/v1/cluster").unwrap();
    let (old_cluster_id, last_node_id) = (cluster_view(0)["id"].clone(), cluster.id(2));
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
    let recovered = cluster.node(0).umbel(&[&recover[..], &[flag]].concat());
    assert_eq!(recovered.code, Some(0), "{}", recovered.error);
    assert!(!recovered.out.contains("LOST DATA"), "{}", recovered.out);
    cluster.node_mut(0).start();
    cluster.wait_until_stable();
    assert_ne!(
        cluster.node(0).get("/api/v1/cluster").unwrap()["id"],
        old_cluster_id
    );
    // A returning old node does not become a member.
    cluster.node_mut(1).start();
    let new = cluster.add();
    assert!(cluster.id(new) > last_node_id, "node IDs are not reused");
    eventually("the new node has its replicas", || {
        let nodes = cluster.node(0).get("/api/v1/cluster/nodes")?;
        let nodes = nodes["items"].as_array()?;
        let fully_replicated = nodes.iter().filter(|node| node["copies"] == 6);
        (nodes.len() == 2 && fully_replicated.count() == 2).then_some(())
    });
    for (device, version) in devices.iter().zip(versions) {
        let current_version = cluster.node(new).shadow(device)["version"].as_u64();
        assert!(
            current_version > Some(version + VERSION_GAP),
            "{current_version:?} after {version}"
        );
    }
    // A device may know a shadow that only the lost nodes had.
    let first_version = cluster
        .node(new)
        .update_with_retry("unknown", &json!({ "n": 1 }));
    assert!(first_version > VERSION_GAP, "{first_version}");
}

/// A node that joined but never ran has no copy of the cluster map. Recovery from it fails without
/// losing anything.
#[test]
#[ignore = "slow"]
fn a_node_without_the_map_refuses_to_recover_and_takes_part_when_the_others_return() {
    let mut cluster = Cluster::with(ClusterOptions {
        nodes: 1,
        ..ClusterOptions::default()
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
    for phrase in [
        "no intact replica of the cluster map",
        "nothing was changed",
    ] {
        assert!(refused.error.contains(phrase), "{}", refused.error);
    }
    cluster.node_mut(0).start();
    cluster.node_mut(newcomer).start();
    cluster.wait_until_stable();
}

#[test]
#[ignore = "system: five nodes"]
fn five_nodes_are_repaired_after_two_are_lost() {
    let mut cluster = Cluster::with(ClusterOptions {
        nodes: 5,
        ..ClusterOptions::default()
    });
    let devices: Vec<String> = (0..24).map(|n| format!("camera-{n}")).collect();
    for device in &devices {
        cluster
            .node(0)
            .update_with_retry(device, &json!({ "n": 1 }));
    }
    let ids = caught_up_replicas(&cluster, "camera-0");
    let [first, second, survivor] = ids.map(|id| cluster.index_of(id));
    let _session = cluster.node(survivor).connect(Session::new("camera-0"));
    let next_page = second_page(cluster.node(survivor));
    cluster.node_mut(first).kill();
    cluster.node_mut(second).kill();

    let offline = cluster.node(first).umbel(&[
        "cluster",
        "recover",
        "--config",
        &cluster.node(first).config(),
    ]);
    assert!(
        offline.error.contains("LOSE ALL DATA: shard"),
        "{}",
        offline.error
    );

    let node = cluster.node(survivor);
    let server = node.server();
    let lost = format!("{},{}", ids[0], ids[1]);
    let repair = [
        "ctl", "--server", &server, "cluster", "repair", "--lost", &lost,
    ];
    eventually("the dry run names a shard", || {
        node.umbel(&[&repair[..], &["--dry-run"]].concat())
            .out
            .lines()
            .any(|line| line.contains("the last writes") && !line.contains("unknown"))
            .then_some(())
    });
    assert_eq!(node.get("/api/v1/cluster").unwrap()["nodes"], 5);
    eventually("the repair succeeds", || {
        (node.umbel(&repair).code == Some(0)).then_some(())
    });

    for device in &devices {
        assert_eq!(node.shadow(device)["desired"]["n"], 1);
    }
    assert!(node.shadow("camera-0")["version"].as_u64() > Some(VERSION_GAP));
    let stale = node.http("GET", &next_page, &[], b"").unwrap();
    assert!(
        stale.text().contains("older than a repair"),
        "{}",
        stale.text()
    );
    eventually("the shard's client is disconnected", || {
        let nodes = node.get("/api/v1/cluster/nodes")?;
        let mut nodes = nodes["items"].as_array()?.iter();
        nodes.all(|node| node["connections"] == 0).then_some(())
    });

    cluster.wait_until_stable();
    cluster.node_mut(first).spawn();
    assert_eq!(cluster.node_mut(first).wait_for_exit(), Some(3));
}

/// Creates two named shadows, and returns the path that lists the second.
fn second_page(node: &Member) -> String {
    let list = "/api/v1/devices/camera-0/shadows";
    let headers = [("content-type", "application/merge-patch+json")];
    for name in ["a", "b"] {
        let path = format!("{list}/{name}");
        eventually("the shadow is created", || {
            let response = node.http("PATCH", &path, &headers, br#"{"desired":{"n":1}}"#);
            (response.ok()?.status == 200).then_some(())
        });
    }

    let page = node.get(&format!("{list}?limit=1")).unwrap();
    let path = format!("{list}?cursor={}", page["next"].as_str().unwrap());
    assert!(node.get(&path).is_some());
    path
}

/// Waits until no replica lags, and returns the IDs of the nodes that store a device.
fn caught_up_replicas(cluster: &Cluster, device: &str) -> [u64; 3] {
    let shards = eventually("all replicas have caught up", || {
        let shards = cluster.shards(0)?;
        let is_current = shards
            .iter()
            .flat_map(|shard| shard["copies"].as_array().unwrap())
            .all(|replica| replica["lag"] == 0);
        is_current.then_some(shards)
    });
    let shard = shards
        .iter()
        .find(|shard| shard["id"] == cluster.shard_of(device))
        .unwrap();
    [0, 1, 2].map(|n| shard["planned"][n].as_u64().unwrap())
}
