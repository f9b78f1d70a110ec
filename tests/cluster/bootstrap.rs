//! Automatic cluster formation with a bootstrap secret.

use std::fs;

use serde_json::json;
use umbel_testbed::ClusterNode;
use umbel_tests::{Cluster, ClusterOptions, Member, eventually};

const SECRET: &str = "0123456789abcdef0123456789abcdef";

/// Configures node `n` for automatic formation with the first three nodes as seeds.
fn configure(cluster: &Cluster, n: usize, name: &str, secret: &str) {
    let node = cluster.node(n);
    let file = node.folder().join("secret");
    fs::write(&file, secret).unwrap();
    let seeds = [0, 1, 2].map(|seed| cluster.node(seed).link().to_owned());
    let base = ClusterNode {
        data: &node.folder().join("data"),
        link: node.link(),
        seeds: &seeds,
        n,
        shards: ClusterOptions::default().shards,
    };
    let config = format!(
        "{}bootstrap_secret_file = '{}'\nexpected_nodes = 3\nnode_name = '{name}'\n",
        base.config(),
        file.display()
    );
    fs::write(node.config(), config).unwrap();
}

fn assert_waits(node: &Member, reason: &str) {
    eventually(format!("the node logs `{reason}`"), || {
        node.log().contains(reason).then_some(())
    });
    assert!(!node.folder().join("data/cluster/identity.json").exists());
}

#[test]
#[ignore = "slow"]
fn empty_nodes_form_one_cluster_and_a_wiped_founder_is_replaced() {
    let mut cluster = Cluster::without_nodes(ClusterOptions::default());
    let [first, second, third, stranger] = [(); 4].map(|()| cluster.prepare());
    for (n, name) in [(first, "a"), (second, "b"), (third, "c")] {
        configure(&cluster, n, name, SECRET);
    }
    cluster.node_mut(first).spawn();
    cluster.node_mut(second).spawn();
    assert_waits(cluster.node(first), "could be a member of a cluster");
    cluster.node_mut(third).start();
    cluster.node_mut(first).wait_until_started();
    cluster.node_mut(second).wait_until_started();
    cluster.wait_until_stable();
    assert_eq!(cluster.id(first), 1);
    let version = cluster
        .node(first)
        .update_with_retry("camera", &json!({ "n": 1 }));

    let other_secret = SECRET.to_uppercase();
    for (name, secret, reason) in [
        ("d", other_secret.as_str(), "different bootstrap secrets"),
        ("b", SECRET, "has the same name and is running"),
    ] {
        configure(&cluster, stranger, name, secret);
        cluster.node_mut(stranger).spawn();
        assert_waits(cluster.node(stranger), reason);
        assert_eq!(cluster.node_mut(stranger).terminate(), Some(0));
    }

    let summary = |cluster: &Cluster, n| cluster.node(n).get("/api/v1/cluster").unwrap();
    let id = summary(&cluster, first)["id"].clone();
    cluster.node_mut(first).kill();
    cluster.node(first).wipe();
    cluster.node_mut(first).start();
    cluster.wait_until_stable();
    for n in [first, second, third] {
        let summary = summary(&cluster, n);
        assert_eq!((&summary["id"], &summary["nodes"]), (&id, &json!(3)));
    }
    assert_eq!(cluster.id(first), 4);
    assert_eq!(cluster.node(first).shadow("camera")["version"], version);
    let nodes = cluster.node(first).get("/api/v1/cluster/nodes").unwrap();
    assert!(
        nodes["items"]
            .as_array()
            .unwrap()
            .iter()
            .any(|node| node["id"] == 4 && node["name"] == "a")
    );

    assert_only_members_prevent_a_recovery(&mut cluster);
}

fn assert_only_members_prevent_a_recovery(cluster: &mut Cluster) {
    let [first, second, third] = [0, 1, 2];
    cluster.node_mut(first).kill();
    let config = cluster.node(first).config();
    let recover = [
        "cluster",
        "recover",
        "--config",
        &config,
        "--other-nodes-are-lost",
    ];
    assert!(
        cluster
            .node(first)
            .umbel(&recover)
            .error
            .contains("answers at")
    );
    cluster.node_mut(second).kill();
    cluster.node_mut(third).kill();
    cluster.node(third).wipe();
    cluster.node_mut(third).spawn();
    eventually("the empty node listens", || {
        std::net::TcpStream::connect(cluster.node(third).link()).ok()
    });
    let recovered = cluster.node(first).umbel(&recover);
    assert_eq!(recovered.code, Some(0), "{}", recovered.error);
}
