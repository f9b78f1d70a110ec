//! Killed owners, killed followers and paused owners.

use std::sync::Arc;

use serde_json::json;
use umbel_tests::{Cluster, eventually};

use crate::cluster::support::Writer;

/// F1, G1, G2, G3, G4.
#[test]
fn f1_a_killed_owner_loses_nothing_and_its_shards_serve_again() {
    let mut cluster = Arc::new(Cluster::start());
    let owner = 0;
    let devices: Vec<String> = (0..3)
        .map(|n| cluster.name_owned_by(owner, &format!("camera{n}")))
        .collect();
    let others = cluster.other_indices(owner);

    let writers: Vec<Writer> = devices
        .iter()
        .zip(others.iter().cycle())
        .map(|(device, gateway)| Writer::start(&cluster, *gateway, device))
        .collect();
    for device in &devices {
        eventually("some updates are acknowledged", || {
            (cluster.node(others[0]).shadow(device)["version"].as_u64()? > 5).then_some(())
        });
    }

    // The writers share the cluster, so kill the node with a signal, which needs no `&mut`.
    cluster.node(owner).send_sigkill();
    for device in &devices {
        let version = cluster.node(others[0]).shadow(device)["version"].as_u64();
        eventually("updates continue without the owner", || {
            (cluster.node(others[0]).shadow(device)["version"].as_u64()? > version? + 5)
                .then_some(())
        });
    }

    for (writer, device) in writers.into_iter().zip(&devices) {
        let acknowledged = writer.finish();
        for other in &others {
            acknowledged.check(cluster.node(*other), device);
        }
    }

    let cluster = Arc::get_mut(&mut cluster).unwrap();
    cluster.node_mut(owner).kill();
    for device in &devices {
        assert_ne!(cluster.owner_of(device), owner);
    }
    cluster.node_mut(owner).start();
    cluster.wait_until_stable();
}

/// F2: no client of another node sees an error, no election takes place.
#[test]
#[ignore = "slow"]
fn f2_a_killed_follower_is_noticed_by_no_client() {
    let mut cluster = Cluster::start();
    let device = cluster.name_owned_by(0, "camera");
    let term = |cluster: &Cluster| {
        let shards = cluster.shards(0)?;
        let shard = cluster.shard_of(&device);
        shards.iter().find(|s| s["id"] == shard)?["term"].as_u64()
    };
    let before = eventually("the shard has a term", || term(&cluster));
    for n in 1..=20 {
        assert_eq!(
            cluster
                .node(0)
                .update(&device, &json!({ "n": n }))
                .unwrap()
                .0,
            200
        );
    }
    cluster.node_mut(1).kill();
    for n in 21..=200 {
        let (status, body) = cluster.node(0).update(&device, &json!({ "n": n })).unwrap();
        assert_eq!((status, &body["version"]), (200, &json!(n)), "{body}");
    }
    assert_eq!(cluster.owner_of(&device), 0);
    assert_eq!(term(&cluster), Some(before), "there was an election");
}

/// F8, G2, G4: requests queued on a paused owner's sockets are neither answered from stale state
/// nor applied twice.
#[test]
fn f8_a_resumed_owner_serves_no_stale_read_and_applies_nothing_twice() {
    let mut cluster = Cluster::start();
    let owner = 0;
    let device = cluster.name_owned_by(owner, "camera");
    assert_eq!(
        cluster
            .node(1)
            .update_with_retry(&device, &json!({ "n": 1 })),
        1
    );
    let read = format!("/api/v1/devices/{device}/shadows/$classic");
    cluster.node(owner).pause();
    // The paused owner misses this write, and must not serve its old state after it resumes.
    let version = cluster
        .node(1)
        .update_with_retry(&device, &json!({ "n": 2 }));
    assert!(version >= 2);
    std::thread::scope(|scope| {
        let (cluster, path, device) = (&cluster, &read, &device);
        // Both requests are in the socket buffers when the node resumes.
        let late_read = scope.spawn(move || cluster.node(owner).http("GET", path, &[], b""));
        let late_write =
            scope.spawn(move || cluster.node(owner).update(device, &json!({ "late": true })));
        assert_eq!(cluster.node(2).shadow(device)["desired"]["n"], 2);
        cluster.node(owner).resume();
        let read = late_read.join().unwrap().unwrap();
        if read.status == 200 {
            let text = read.text();
            assert_eq!(read.json()["desired"]["n"], 2, "a stale read: {text}");
        } else {
            assert!(read.status >= 500, "{} {}", read.status, read.text());
        }
        let (status, body) = late_write.join().unwrap().unwrap();
        let shadow = cluster.node(1).shadow(device);
        if status == 200 {
            assert_eq!(shadow["desired"]["late"], true, "{body} {shadow}");
            assert!(body["version"].as_u64().unwrap() > version, "{body}");
        } else {
            assert!(status >= 500, "{status} {body}");
        }
        let after = shadow["version"].as_u64().unwrap();
        assert!(after <= version + 1, "applied twice: {shadow}");
    });
    cluster.wait_until_stable();
    // The resumed node agrees with the others, whether it is a follower or the owner.
    let version = cluster
        .node(owner)
        .update_with_retry(&device, &json!({ "n": 3 }));
    assert_eq!(cluster.node(1).shadow(&device)["version"], version);
    cluster.node_mut(owner).kill();
    assert_eq!(cluster.node(1).shadow(&device)["version"], version);
}

/// G4: every node serves every device, and sees the writes made through other nodes.
#[test]
fn g4_each_node_reads_writes_from_any_node() {
    let cluster = Cluster::start();
    for n in 0..30_u64 {
        let device = format!("lamp-{}", n % 5);
        let writer = cluster.node(usize::try_from(n % 3).unwrap());
        let version = writer.update_with_retry(&device, &json!({ "n": n }));
        for reader in cluster.running() {
            let shadow = reader.shadow(&device);
            assert_eq!(
                (&shadow["version"], &shadow["desired"]["n"]),
                (&json!(version), &json!(n))
            );
        }
    }
    // The device list covers the whole cluster.
    for n in 0..5 {
        let path = format!("/api/v1/devices/lamp-{n}");
        let json = [("content-type", "application/json")];
        let registered = cluster
            .node(n % 3)
            .http("PUT", &path, &json, b"{\"type\":\"lamp\"}");
        assert!(registered.unwrap().status < 300, "{path}");
    }
    for node in cluster.running() {
        let page = node.get("/api/v1/devices?limit=100").unwrap();
        assert_eq!(page["items"].as_array().unwrap().len(), 5, "{page}");
    }
}

/// Any replica serves an explicitly requested stale read, even while the shard has no owner.
#[test]
#[ignore = "slow"]
fn stale_reads_are_opt_in_and_need_no_quorum() {
    let mut cluster = Cluster::start();
    let device = cluster.name_owned_by(0, "camera");
    let version = cluster
        .node(0)
        .update_with_retry(&device, &json!({ "n": 1 }));
    let path = format!("/api/v1/devices/{device}/shadows/$classic?consistency=stale");
    eventually("the replica has it", || {
        (cluster.node(1).get(&path)?["version"] == version).then_some(())
    });
    cluster.node_mut(0).kill();
    cluster.node_mut(2).kill();
    let response = cluster.node(1).http("GET", &path, &[], b"").unwrap();
    assert_eq!(response.status, 200, "{}", response.text());
    assert_eq!(response.json()["version"], version);
    let strict = path.replace("?consistency=stale", "");
    eventually("a strict read is refused", || {
        let response = cluster.node(1).http("GET", &strict, &[], b"").unwrap();
        (response.status == 503 && response.header("retry-after").is_some()).then_some(())
    });
}
