//! What operators set for the whole cluster: its gossip key, and when a lost node is replaced.

use std::fs;

use serde_json::{Value, json};
use umbel_tests::{Cluster, Member, Outcome, Plan, eventually};

/// In the log of a node that nobody decides for.
const ASKS_AGAIN: &str = "has not confirmed this node's roles or zone";

fn ctl(node: &Member, arguments: &[&str]) -> Outcome {
    let server = node.server();
    node.umbel(&[&["ctl", "--server", &server], arguments].concat())
}

fn is_rotating(node: &Member) -> Option<bool> {
    node.get("/api/v1/cluster")?["gossip_key"]["rotating"].as_bool()
}

/// Whether every shard has three copies, and none on that node.
fn is_whole_without(shards: &[Value], lost: u64) -> bool {
    shards.iter().all(|shard| {
        let copies = shard["copies"].as_array().unwrap();
        let others = copies.iter().filter(|copy| copy["node"] != lost);
        shard["state"] == "ok" && copies.len() == 3 && others.count() == 3
    })
}

/// F28: a node dies and is away for longer than it may. Meanwhile the gossip key changes, and the node that leads that dies
/// in the middle of it. In the end everybody is there, has the new key and a share of the copies.
#[test]
fn f28_a_node_that_is_away_is_replaced_and_finds_back_under_a_new_gossip_key() {
    let mut cluster = Cluster::with(Plan {
        nodes: 4,
        ..Plan::default()
    });
    let device = cluster.name_at(1, "camera");
    let version = cluster.node(0).updated(&device, &json!({ "n": 1 }));
    let shown = ctl(cluster.node(0), &["replace-after"]);
    assert_eq!((shown.code, shown.out.as_str()), (Some(0), "never\n"));
    let hasty = ctl(cluster.node(0), &["replace-after", "5s"]);
    assert_eq!(hasty.code, Some(2), "{}", hasty.error);
    let set = ctl(cluster.node(0), &["replace-after", "30s"]);
    assert_eq!(set.code, Some(0), "{}", set.error);

    let lost = cluster.id(1);
    cluster.node_mut(1).kill();
    let rotated = eventually("the cluster decides again", || {
        let rotated = ctl(cluster.node(0), &["rotate-gossip-key"]);
        (rotated.code == Some(0)).then_some(rotated)
    });
    assert!(rotated.error.contains("new key"), "{}", rotated.error);
    let again = ctl(cluster.node(0), &["rotate-gossip-key"]);
    assert_eq!(again.code, Some(3), "{}", again.error);
    assert!(again.error.contains("rotated already"), "{}", again.error);
    let leader = eventually("somebody leads", || {
        let leader = cluster.node(0).get("/api/v1/cluster")?["meta_leader"].as_u64()?;
        (leader != lost).then_some(leader)
    });
    let leader = cluster.index_of(leader);
    cluster.node_mut(leader).kill();
    cluster.node_mut(leader).start();
    for node in cluster.running() {
        eventually("the old key is forgotten", || {
            (!is_rotating(node)?).then_some(())
        });
    }
    eventually("its copies are made anew", || {
        is_whole_without(&cluster.shards(0)?, lost).then_some(())
    });

    cluster.node_mut(1).start();
    for node in cluster.running() {
        eventually("gossip finds everybody", || {
            (node.metric("umbel_gossip_members", "alive") >= 3.0).then_some(())
        });
    }
    eventually("it has copies again", || {
        let nodes = cluster.node(0).get("/api/v1/cluster/nodes")?;
        let mut nodes = nodes["items"].as_array()?.iter();
        let node = nodes.find(|node| node["id"] == lost)?;
        (node["copies"].as_u64()? > 0).then_some(())
    });
    cluster.settled();
    assert_eq!(cluster.node(1).shadow(&device)["version"], version);
}

/// A zone that changed in the configuration while everything was off, on the first node that comes back: for some time there
/// is nobody to decide it.
#[test]
fn a_new_zone_is_told_when_there_is_a_majority_again() {
    let mut cluster = Cluster::start();
    for n in cluster.indices() {
        cluster.node_mut(n).kill();
    }
    let config = cluster.node(0).config();
    let text = fs::read_to_string(&config).unwrap();
    fs::write(&config, text.replace("zone-0", "cellar")).unwrap();
    cluster.node_mut(0).start();
    eventually("it gives up once", || {
        let log = cluster.node(0).log();
        log.contains(ASKS_AGAIN).then_some(())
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
