//! Network partitions, using network namespaces. Needs root.

use std::sync::Arc;

use serde_json::json;
use umbel_tests::{Cluster, ClusterOptions, eventually};

use crate::cluster::support::Writer;

fn cluster() -> Cluster {
    Cluster::with(ClusterOptions {
        allows_partitions: true,
        ..ClusterOptions::default()
    })
}

/// F9, G2, G12: an isolated owner rejects requests while the others continue. The cluster converges
/// after the partition heals.
#[test]
#[ignore = "system: needs root"]
fn f9_the_minority_rejects_the_majority_serves_and_the_cluster_recovers() {
    let cluster = Arc::new(cluster());
    let isolated = 0;
    let device = cluster.name_owned_by(isolated, "camera");
    let remote_device = cluster.name_owned_by(1, "camera");
    cluster
        .node(isolated)
        .update_with_retry(&device, &json!({ "n": 0 }));
    let writer = Writer::start(&cluster, 1, &device);

    cluster.isolate(isolated);
    for device in [&device, &remote_device] {
        let path = format!("/api/v1/devices/{device}/shadows/$classic");
        eventually("the minority refuses to read", || {
            let response = cluster.node(isolated).http("GET", &path, &[], b"").unwrap();
            (response.status == 503).then_some(())
        });
    }
    let (status, body) = cluster
        .node(isolated)
        .update(&device, &json!({ "wrong": true }))
        .unwrap();
    assert_eq!(status, 503, "{body}");

    let version = cluster.node(2).shadow(&device)["version"].as_u64().unwrap();
    eventually("the majority keeps serving", || {
        (cluster.node(2).shadow(&device)["version"].as_u64()? > version + 5).then_some(())
    });

    cluster.heal();
    cluster.wait_until_stable();
    let acknowledged = writer.finish();
    for node in cluster.running() {
        acknowledged.check(node, &device);
        assert_eq!(node.shadow(&device)["desired"]["wrong"], json!(null));
    }
}

/// F9: with every node isolated, none serves. The cluster recovers afterward.
#[test]
#[ignore = "slow, system: needs root"]
fn f9_a_full_partition_stops_all_nodes_until_it_heals() {
    let cluster = cluster();
    let device = "camera";
    let version = cluster
        .node(0)
        .update_with_retry(device, &json!({ "n": 1 }));
    for n in cluster.indices() {
        cluster.isolate(n);
    }
    let path = format!("/api/v1/devices/{device}/shadows/$classic");
    for node in cluster.running() {
        eventually("the node rejects reads", || {
            let response = node.http("GET", &path, &[], b"").unwrap();
            (response.status == 503).then_some(())
        });
    }
    cluster.heal();
    cluster.wait_until_stable();
    for node in cluster.running() {
        assert_eq!(node.shadow(device)["version"], version);
    }
}

/// F10, G2: an owner that cannot receive steps down, and one that cannot send is replaced. There
/// are never two owners.
#[test]
#[ignore = "slow, system: needs root"]
fn f10_a_one_way_partition_leaves_one_owner_that_serves() {
    let cluster = Arc::new(cluster());
    for (blocks_inbound, blocks_outbound) in [(true, false), (false, true)] {
        let partitioned = 0;
        let device =
            cluster.name_owned_by(partitioned, if blocks_inbound { "deaf" } else { "mute" });
        cluster
            .node(partitioned)
            .update_with_retry(&device, &json!({ "n": 0 }));
        let writer = Writer::start(&cluster, 1, &device);

        for other in cluster.other_indices(partitioned) {
            if blocks_inbound {
                cluster.block_one_way(partitioned, other);
            }
            if blocks_outbound {
                cluster.block_one_way(other, partitioned);
            }
        }
        eventually("another node owns the shard", || {
            (owner_seen_by(&cluster, 1, &device)? != cluster.id(partitioned)).then_some(())
        });
        let version = cluster.node(2).shadow(&device)["version"].as_u64().unwrap();
        eventually("updates continue", || {
            (cluster.node(2).shadow(&device)["version"].as_u64()? > version + 3).then_some(())
        });

        cluster.heal();
        cluster.wait_until_stable();
        let acknowledged = writer.finish();
        for node in cluster.running() {
            acknowledged.check(node, &device);
        }
    }
}

fn owner_seen_by(cluster: &Cluster, observer: usize, device: &str) -> Option<u64> {
    let shard = cluster.shard_of(device);
    let shards = cluster.shards(observer)?;
    shards.iter().find(|s| s["id"] == shard)?["owner"].as_u64()
}

/// G7, G12: if an isolated gateway reconnects within the grace period, its devices never go
/// offline.
#[test]
#[ignore = "system: needs root"]
fn g7_devices_of_a_gateway_that_was_cut_off_for_a_moment_are_never_offline() {
    let cluster = cluster();
    let name = cluster.name_owned_by(1, "stays");
    let _device = cluster.node(0).connect(umbel_tests::Session::new(&name));
    let before = cluster.node(1).wait_for_presence(&name, "online");
    cluster.isolate(0);
    cluster.node(1).wait_for_presence(&name, "stale");
    cluster.heal();
    let after = cluster.node(1).wait_for_presence(&name, "online");
    assert_eq!(before["epoch"], after["epoch"], "{before} {after}");
}

#[test]
#[ignore = "slow, system: needs root"]
fn f9_a_cut_link_is_shown_and_moves_shards_and_clients() {
    let cluster = cluster();
    let _device = cluster.node(1).connect(umbel_tests::Session::new("meter"));
    cluster.block_one_way(0, 1);
    cluster.block_one_way(1, 0);
    eventually("the third node owns all shards", || {
        cluster
            .shards(2)?
            .iter()
            .all(|shard| shard["owner"] == cluster.id(2))
            .then_some(())
    });
    eventually("the third node names the link", || {
        let nodes = cluster.node(2).get("/api/v1/cluster/nodes")?.to_string();
        nodes
            .contains(&format!("its link to node {} is cut", cluster.id(1)))
            .then_some(())
    });
    for n in 0..3 {
        eventually("each node calls both ends safe to stop", || {
            let summary = cluster.node(n).get("/api/v1/cluster")?;
            let safe = summary["safe_to_stop"].as_array()?;
            (safe.len() == 2 && !safe.contains(&json!(cluster.id(2)))).then_some(())
        });
    }

    let ready = || {
        [0, 1, 2].map(|n| {
            cluster
                .node(n)
                .http("GET", "/readyz", &[], b"")
                .unwrap()
                .status
                == 200
        })
    };
    eventually("one end is unready", || {
        (ready() == [true, false, true]).then_some(())
    });
    eventually("that end has disconnected its client", || {
        (cluster.node(1).metric("umbel_mqtt_closed_total", "moved") > 0.0).then_some(())
    });
    cluster.heal();
    eventually("all nodes are ready", || {
        (ready() == [true; 3]).then_some(())
    });
}
