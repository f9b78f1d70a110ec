//! F17: a node with a slow disk transfers its shards, reports the condition, and gets them back
//! when the disk recovers.

use std::{sync::Arc, time::Duration};

use umbel_tests::{Cluster, eventually};

use crate::cluster::support::Writer;

const SLOW: &str = "umbel_log_disk_slow";

/// Shards a node owns, as another sees it.
fn owns(cluster: &Cluster, seen_by: usize, node: u64) -> Option<usize> {
    let shards = cluster.shards(seen_by)?;
    Some(shards.iter().filter(|shard| shard["owner"] == node).count())
}

fn elections(cluster: &Cluster) -> f64 {
    let election_count = |n| cluster.node(n).metric("umbel_shard_elections_total", "");
    cluster.indices().map(election_count).sum()
}

/// Syncs exceed the slow-disk threshold but not the lease, so no election would replace the node.
#[test]
#[ignore = "slow, system: needs root and strace"]
fn f17_a_slow_disk_transfers_its_shards_until_it_recovers() {
    let cluster = Arc::new(Cluster::start());
    let (slow, healthy) = (0, 1);
    let id = cluster.id(slow);
    let device = cluster.name_owned_by(slow, "slow");
    let other = cluster.name_owned_by(healthy, "well");

    let before = elections(&cluster);
    let slow_disk = cluster.node(slow).slow_disk(Duration::from_millis(300));
    let writers = [
        Writer::start(&cluster, healthy, &device),
        Writer::start(&cluster, healthy, &other),
    ];
    eventually("the node owns nothing", || {
        (owns(&cluster, healthy, id)? == 0).then_some(())
    });

    let nodes =
        cluster
            .node(healthy)
            .umbel(&["ctl", "--server", &cluster.node(healthy).server(), "nodes"]);
    assert!(nodes.out.contains("its disk is slow"), "{}", nodes.out);
    assert!(cluster.node(slow).metric(SLOW, "") > 0.0);
    assert!(cluster.node(healthy).metric(SLOW, "") < 1.0);

    // Shards are transferred, with at most one election per failed transfer.
    let shards = u32::try_from(cluster.shards(healthy).unwrap().len()).unwrap();
    let new_elections = elections(&cluster) - before;
    assert!(
        new_elections <= f64::from(shards),
        "{new_elections} elections for {shards} shards"
    );
    let log = cluster.node(slow).log();
    assert_eq!(log.matches("disk is slow").count(), 1, "logged once");

    drop(slow_disk);
    cluster.wait_until_stable();
    assert!(cluster.node(slow).metric(SLOW, "") < 1.0);
    for (writer, device) in writers.into_iter().zip([&device, &other]) {
        let acknowledged = writer.finish();
        acknowledged.check(cluster.node(healthy), device);
    }
}

/// Syncs outlast the lease. Other nodes are elected, and this node does not campaign against them.
#[test]
#[ignore = "system: needs root and strace"]
fn f17_a_hanging_disk_loses_its_shards_once_and_does_not_campaign() {
    let cluster = Arc::new(Cluster::start());
    let (hanging, healthy) = (2, 0);
    let id = cluster.id(hanging);
    let device = cluster.name_owned_by(hanging, "hangs");

    let before = elections(&cluster);
    let _slow_disk = cluster.node(hanging).slow_disk(Duration::from_secs(10));
    let writer = Writer::start(&cluster, healthy, &device);
    eventually("the node owns nothing", || {
        (owns(&cluster, healthy, id)? == 0).then_some(())
    });

    let version = cluster.node(healthy).shadow(&device)["version"]
        .as_u64()
        .unwrap();
    eventually("others serve its shards", || {
        let current = cluster.node(healthy).shadow(&device)["version"].as_u64()?;
        (current > version + 20).then_some(())
    });
    let acknowledged = writer.finish();
    acknowledged.check(cluster.node(healthy), &device);
    assert_eq!(
        owns(&cluster, healthy, id),
        Some(0),
        "the node took its shards back"
    );

    let shards = u32::try_from(cluster.shards(healthy).unwrap().len()).unwrap();
    let new_elections = elections(&cluster) - before;
    assert!(
        new_elections <= 2.0 * f64::from(shards),
        "{new_elections} elections for {shards} shards"
    );

    let node_list = cluster.node(healthy).get("/api/v1/cluster/nodes").unwrap();
    let nodes = node_list["items"].as_array().unwrap();
    assert!(
        nodes.iter().all(|node| node["state"] != "unreachable"),
        "{node_list}"
    );
}
