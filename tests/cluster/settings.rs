//! Cluster-wide settings: the gossip key, and the delay before a lost node is replaced.

use std::fs;

use serde_json::{Value, json};
use umbel_tests::{Cluster, ClusterOptions, Member, Outcome, eventually};

/// Logged by a node that cannot reach a meta leader.
const UNCONFIRMED_WARNING: &str = "has not confirmed this node's roles or zone";

fn ctl(node: &Member, arguments: &[&str]) -> Outcome {
    let server = node.server();
    node.umbel(&[&["ctl", "--server", &server], arguments].concat())
}

fn is_rotating(node: &Member) -> Option<bool> {
    node.get("/api/v1/cluster")?["gossip_key"]["rotating"].as_bool()
}

/// Returns whether every shard has three replicas, none of them on `lost`.
fn is_replicated_without(shards: &[Value], lost: u64) -> bool {
    shards.iter().all(|shard| {
        let copies = shard["copies"].as_array().unwrap();
        let others = copies.iter().filter(|copy| copy["node"] != lost);
        shard["state"] == "ok" && copies.len() == 3 && others.count() == 3
    })
}

/// F28: a node stays down beyond the replacement delay. Meanwhile the gossip key is rotated, and
/// the meta leader fails during the rotation. In the end all nodes are up, with the new key and a
/// share of the replicas.
#[test]
#[ignore = "slow"]
fn f28_a_down_node_is_replaced_and_rejoins_under_a_new_gossip_key() {
    let mut cluster = Cluster::with(ClusterOptions {
        nodes: 4,
        ..ClusterOptions::default()
    });
    let device = cluster.name_owned_by(1, "camera");
    let version = cluster
        .node(0)
        .update_with_retry(&device, &json!({ "n": 1 }));
    let initial = ctl(cluster.node(0), &["replace-after"]);
    assert_eq!((initial.code, initial.out.as_str()), (Some(0), "never\n"));
    let too_short = ctl(cluster.node(0), &["replace-after", "5s"]);
    assert_eq!(too_short.code, Some(2), "{}", too_short.error);
    let updated = ctl(cluster.node(0), &["replace-after", "30s"]);
    assert_eq!(updated.code, Some(0), "{}", updated.error);

    let lost_id = cluster.id(1);
    cluster.node_mut(1).kill();
    let rotated = eventually("the meta group accepts writes again", || {
        let rotated = ctl(cluster.node(0), &["rotate-gossip-key"]);
        (rotated.code == Some(0)).then_some(rotated)
    });
    assert!(rotated.error.contains("new key"), "{}", rotated.error);
    let second_rotation = ctl(cluster.node(0), &["rotate-gossip-key"]);
    assert_eq!(second_rotation.code, Some(3), "{}", second_rotation.error);
    assert!(
        second_rotation.error.contains("rotated already"),
        "{}",
        second_rotation.error
    );
    let leader = eventually("the meta group has a leader", || {
        let leader = cluster.node(0).get("/api/v1/cluster")?["meta_leader"].as_u64()?;
        (leader != lost_id).then_some(leader)
    });
    let leader = cluster.index_of(leader);
    cluster.node_mut(leader).kill();
    cluster.node_mut(leader).start();
    for node in cluster.running() {
        eventually("the old key is retired", || {
            (!is_rotating(node)?).then_some(())
        });
    }
    eventually("the lost node's replicas are rebuilt", || {
        is_replicated_without(&cluster.shards(0)?, lost_id).then_some(())
    });

    cluster.node_mut(1).start();
    for node in cluster.running() {
        eventually("gossip marks all peers as alive", || {
            (node.metric("umbel_gossip_members", "alive") >= 3.0).then_some(())
        });
    }
    eventually("the node has replicas again", || {
        let nodes = cluster.node(0).get("/api/v1/cluster/nodes")?;
        let mut nodes = nodes["items"].as_array()?.iter();
        let node = nodes.find(|node| node["id"] == lost_id)?;
        (node["copies"].as_u64()? > 0).then_some(())
    });
    cluster.wait_until_stable();
    assert_eq!(cluster.node(1).shadow(&device)["version"], version);
}

/// A node's zone changes while the whole cluster is down. That node starts first, so at first no
/// quorum can commit the change.
#[test]
#[ignore = "slow"]
fn a_zone_change_is_committed_when_quorum_returns() {
    let mut cluster = Cluster::start();
    for n in cluster.indices() {
        cluster.node_mut(n).kill();
    }
    let config = cluster.node(0).config();
    let text = fs::read_to_string(&config).unwrap();
    fs::write(&config, text.replace("zone-0", "cellar")).unwrap();
    cluster.node_mut(0).start();
    eventually("the first attempt fails", || {
        let log = cluster.node(0).log();
        log.contains(UNCONFIRMED_WARNING).then_some(())
    });
    cluster.node_mut(1).start();
    let id = cluster.id(0);
    eventually("the others know its new zone", || {
        let nodes = cluster.node(1).get("/api/v1/cluster/nodes")?;
        let mut nodes = nodes["items"].as_array()?.iter();
        let node = nodes.find(|node| node["id"] == id)?;
        (node["zone"] == "cellar").then_some(())
    });
}
