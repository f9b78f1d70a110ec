//! Day-two operations: adding, removing, restarting and replacing nodes, and backup and restore.

use std::{fs, io::Write as _, process::Command, sync::Arc, time::Instant};

use serde_json::json;
use umbel_tests::{
    BackgroundProcess, Cluster, ClusterOptions, Member, RawMqtt, eventually, program,
};

use crate::cluster::support::Writer;

/// F27, G1: during a rolling restart under load, no retried request fails and nothing is lost.
#[test]
fn f27_a_rolling_restart_under_load_fails_no_request_after_retry() {
    let mut cluster = Cluster::start();
    let devices: Vec<String> = cluster
        .indices()
        .map(|n| cluster.name_owned_by(n, "camera"))
        .collect();
    for n in cluster.indices() {
        let shared = Arc::new(cluster);
        // Clients avoid the restarting node, as a load balancer with readiness checks would.
        let through = (n + 1) % 3;
        let writers: Vec<Writer> = devices
            .iter()
            .map(|device| Writer::start(&shared, through, device))
            .collect();
        shared.node(n).send_sigterm();
        eventually("the node has exited", || {
            shared.node(n).has_exited().then_some(())
        });
        for device in &devices {
            let seen = shared.node(through).shadow(device)["version"]
                .as_u64()
                .unwrap();
            eventually("updates continue", || {
                (shared.node(through).shadow(device)["version"].as_u64()? > seen + 3).then_some(())
            });
        }
        for (writer, device) in writers.into_iter().zip(&devices) {
            writer.finish().check(shared.node(through), device);
        }
        cluster = Arc::into_inner(shared).unwrap();
        cluster.node_mut(n).kill();
        cluster.node_mut(n).start();
        cluster.wait_until_stable();
    }
}

/// F28, G12: a fourth node automatically gets replicas. A removed node loses its replicas, detects
/// its removal and exits.
#[test]
#[ignore = "slow"]
fn f28_a_node_is_added_and_another_drained_and_removed_under_load() {
    let mut cluster = Cluster::start();
    let device = cluster.name_owned_by(1, "camera");
    cluster
        .node(0)
        .update_with_retry(&device, &json!({ "n": 0 }));

    let fourth = cluster.add();
    let id = cluster.id(fourth);
    eventually("the new node has replicas", || {
        let nodes = cluster.node(0).get("/api/v1/cluster/nodes")?;
        let node = nodes["items"]
            .as_array()?
            .iter()
            .find(|node| node["id"] == id)?
            .clone();
        (node["copies"].as_u64()? > 0 && node["state"] == "up").then_some(())
    });
    cluster.wait_until_stable();

    let removed_id = cluster.id(1);
    let shared = Arc::new(cluster);
    let writer = Writer::start(&shared, 2, &device);
    let server = shared.node(0).server();
    let ctl = |arguments: &[&str]| {
        let outcome = shared
            .node(0)
            .umbel(&[&["ctl", "--server", &server], arguments].concat());
        assert_eq!(
            outcome.code,
            Some(0),
            "{arguments:?}: {} {}",
            outcome.out,
            outcome.error
        );
    };

    ctl(&["drain", &removed_id.to_string(), "--wait"]);
    // The drained state is recorded shortly afterward.
    eventually("the node is removed", || {
        let removed_id = removed_id.to_string();
        let arguments = ["ctl", "--server", &server, "remove", &removed_id];
        (shared.node(0).umbel(&arguments).code == Some(0)).then_some(())
    });
    let acknowledged = writer.finish();
    acknowledged.check(shared.node(fourth), &device);

    let mut cluster = Arc::into_inner(shared).unwrap();
    assert_eq!(
        cluster.node_mut(1).wait_for_exit(),
        Some(3),
        "the node detects its removal"
    );
    let config = cluster.node(1).config();
    let restart = cluster.node(1).umbel(&["node", "--config", &config]);
    assert_eq!(
        restart.code,
        Some(3),
        "also at its next start: {}",
        restart.error
    );
    let notices = restart
        .error
        .matches("was removed from the cluster and exits");
    assert_eq!(notices.count(), 1);

    cluster.wait_until_stable();
    acknowledged.check(cluster.node(fourth), &device);
    // The node ID is retired, and the node cannot rejoin with it.
    let nodes = cluster.node(0).get("/api/v1/cluster/nodes").unwrap();
    assert!(
        nodes["items"]
            .as_array()
            .unwrap()
            .iter()
            .all(|node| node["id"] != removed_id),
        "{nodes}"
    );
}

#[test]
fn a_drained_node_keeps_its_clients_until_load_balancers_have_noticed() {
    let cluster = Cluster::start();
    let mut client = RawMqtt::connected(cluster.node(2).listener_address("mqtt"), "lamp", 0);
    let server = cluster.node(0).server();
    let id = cluster.id(2).to_string();

    let started_at = Instant::now();
    let drain = cluster
        .node(0)
        .umbel(&["ctl", "--server", &server, "drain", &id]);
    assert_eq!(drain.code, Some(0), "{drain:?}");
    assert!(client.is_closed_by_peer());
    assert!(started_at.elapsed().as_secs() >= 10);
}

/// F28: a node whose disk is lost is replaced by a new node with a new ID.
#[test]
fn f28_a_lost_node_is_replaced_by_a_new_one() {
    let mut cluster = Cluster::start();
    let device = cluster.name_owned_by(2, "camera");
    let version = cluster
        .node(0)
        .update_with_retry(&device, &json!({ "n": 1 }));
    let lost = cluster.id(2);
    cluster.node_mut(2).kill();
    cluster.node(2).wipe();
    let server = cluster.node(0).server();
    let removed = eventually("the node is removed", || {
        let output = cluster.node(0).umbel(&[
            "ctl",
            "--server",
            &server,
            "remove",
            &lost.to_string(),
            "--force",
        ]);
        (output.code == Some(0)).then_some(output)
    });
    assert_eq!(removed.code, Some(0));
    let new = cluster.add();
    assert!(cluster.id(new) > lost);
    cluster.wait_until_stable();
    assert_eq!(cluster.node(new).shadow(&device)["version"], version);
}

/// T33: a join token admits one node, once. An invalid token admits none.
#[test]
fn a_join_token_is_single_use() {
    let mut cluster = Cluster::with(ClusterOptions {
        nodes: 1,
        ..ClusterOptions::default()
    });
    let token = cluster.token();
    let (first, second) = (cluster.prepare(), cluster.prepare());
    cluster.join(first, &token);
    let seed = cluster.node(0).link().to_owned();
    let join = |n: usize, token: &str| {
        let node = cluster.node(n);
        let config = node.config();
        node.umbel(&[
            "cluster", "join", "--config", &config, "--seed", &seed, "--token", token,
        ])
    };
    for token in [token.as_str(), "umbel-rubbish", ""] {
        let refused = join(second, token);
        assert_ne!(
            refused.code,
            Some(0),
            "{token:?} was accepted: {}",
            refused.out
        );
        assert!(!refused.error.is_empty());
    }
    // A rejected join leaves no state that blocks a valid token.
    let token = cluster.token();
    cluster.join(second, &token);
}

/// G3: a backup of the whole cluster, taken under load, restored into an empty one.
#[test]
#[ignore = "system: needs Mosquitto"]
fn a_backup_of_the_cluster_is_restored_into_a_new_one() {
    let cluster = Cluster::start();
    let before: Vec<(String, u64)> = (0..20)
        .map(|n| format!("camera-{n}"))
        .map(|device| {
            let version = cluster
                .node(0)
                .update_with_retry(&device, &json!({ "n": 1 }));
            (device, version)
        })
        .collect();
    let publish_args = ["-t", "site/state", "-m", "dark", "-r", "-q", "1"];
    let published = cluster.node(1).mosquitto_pub(&publish_args);
    assert_eq!(published.code, Some(0), "{}", published.error);
    let json = [("content-type", "application/json")];
    let group = cluster
        .node(2)
        .http("PUT", "/api/v1/groups/cameras", &json, b"{\"spec\":{}}");
    assert_eq!(group.unwrap().status, 201);
    let shared = Arc::new(cluster);
    let writer = Writer::start(&shared, 2, "busy");
    let file = shared
        .node(0)
        .folder()
        .join("all.backup")
        .display()
        .to_string();
    let server = shared.node(0).server();
    let backup = shared
        .node(0)
        .umbel(&["backup", "--server", &server, "--out", &file]);
    assert_eq!(backup.code, Some(0), "{} {}", backup.out, backup.error);
    writer.finish();

    let mut new = Cluster::without_nodes(ClusterOptions {
        nodes: 1,
        ..ClusterOptions::default()
    });
    let first = new.prepare();
    let config = new.node(first).config();
    check_interrupted_restore(new.node_mut(first), &file);
    let restored = new
        .node(first)
        .umbel(&["restore", "--config", &config, "--in", &file]);
    assert_eq!(restored.code, Some(0), "{restored:?}");
    new.node_mut(first).start();
    // Versions and revisions that the old cluster issued after the backup are never reused.
    let version_gap = 100_000;
    for (device, version) in &before {
        let restored_version = new.node(first).shadow(device)["version"].as_u64();
        assert!(
            restored_version > Some(version + version_gap),
            "{restored_version:?} after {version}"
        );
    }
    let new_version = new
        .node(first)
        .update_with_retry("made-later", &json!({ "n": 1 }));
    assert!(new_version > version_gap, "{new_version}");
    let site = new
        .node(first)
        .http("PUT", "/api/v1/sites/hq", &json, b"{\"spec\":{}}");
    assert_eq!(site.unwrap().status, 201);
    let site = new.node(first).get("/api/v1/sites/hq").unwrap();
    assert!(site["revision"].as_u64() > Some(version_gap), "{site}");
    assert!(new.node(first).shadow("busy")["version"].as_u64().is_some());
    assert!(new.node(first).get("/api/v1/groups/cameras").is_some());
    // The restored cluster can add nodes.
    new.add();
    new.wait_until_stable();
    let retained = new
        .node(1)
        .mosquitto_sub(&["-t", "site/+", "-C", "1", "-W", "30"])
        .finish();
    assert_eq!(retained, "dark\n");
}

/// Kills a restore midway. A node must not start from the partial data, and another restore must
/// reject it.
fn check_interrupted_restore(node: &mut Member, file: &str) {
    let (config, pipe) = (node.config(), node.folder().join("half.backup"));
    let status = Command::new("mkfifo").arg(&pipe).status().unwrap();
    assert!(status.success());
    let mut command = Command::new(program("umbel"));
    command.args(["restore", "--config", &config, "--in"]);
    let partial_restore = node.in_namespace(|| BackgroundProcess::start(command.arg(&pipe)));
    let backup = fs::read(file).unwrap();
    let mut writer = fs::File::options().write(true).open(&pipe).unwrap();
    writer.write_all(&backup[..backup.len() / 2]).unwrap();
    let log = node.folder().join("data").join("log");
    eventually("the restore has begun", || log.exists().then_some(()));
    drop(partial_restore);
    let retry = node.umbel(&["restore", "--config", &config, "--in", file]);
    assert!(retry.error.contains("did not finish"), "{}", retry.error);
    node.try_start();
    assert!(!node.is_running(), "the node started with partial data");
    node.wipe();
}
