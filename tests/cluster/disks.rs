//! Disk faults: a rolled-back disk, a wiped disk and a corrupt disk.

use std::{
    fs,
    path::Path,
    process::Command,
    thread,
    time::{Duration, Instant},
};

use serde_json::json;
use umbel_tests::{Cluster, Member, eventually, outcome};

/// Long enough for elections and their consequences.
const OBSERVATION_TIME: Duration = Duration::from_secs(12);
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// Maximum restarts of a node that exits, as a service manager would perform.
const STARTS_MAX: usize = 6;

fn copy(from: &Path, to: &Path) {
    let mut command = Command::new("cp");
    let output = outcome(command.arg("-a").arg(from).arg(to), "");
    assert_eq!(output.code, Some(0), "{}", output.error);
}

/// Keeps restarting a node for a while, and checks the responses of all nodes meanwhile.
fn watch(cluster: &mut Cluster, odd: usize, devices: &[(String, u64)]) {
    let until = Instant::now() + OBSERVATION_TIME;
    let mut starts = 0;
    while Instant::now() < until {
        if !cluster.node(odd).is_running() && starts < STARTS_MAX {
            starts += 1;
            cluster.node_mut(odd).try_start();
        }
        for (device, version) in devices {
            for node in cluster.running().filter(|node| !node.has_exited()) {
                assert_not_stale(node, device, *version);
            }
        }
        if cluster.node(odd).is_running() && cluster.node(odd).has_exited() {
            cluster.node_mut(odd).kill();
        }
        thread::park_timeout(POLL_INTERVAL);
    }
}

/// G1, G4: a read either fails or reflects every acknowledged write.
fn assert_not_stale(node: &Member, device: &str, version: u64) {
    let path = format!("/api/v1/devices/{device}/shadows/$classic");
    let Ok(response) = node.http("GET", &path, &[], b"") else {
        return;
    };
    assert_ne!(
        response.status,
        404,
        "{device} is missing: {}",
        response.text()
    );
    if response.status == 200 {
        let shadow = response.json();
        assert!(
            shadow["version"].as_u64() >= Some(version),
            "{shadow} after {version}"
        );
    }
}

/// Two nodes acknowledge writes. One is killed, and `corrupt` damages the other's disk. The damaged
/// node and the node that missed the writes are then a majority, but must not form a quorum.
fn check_stale_majority(corrupt: impl FnOnce(&Path, &Path)) {
    let mut cluster = Cluster::start();
    let devices: Vec<String> = (0..12).map(|n| format!("camera-{n}")).collect();
    for device in &devices {
        cluster
            .node(0)
            .update_with_retry(device, &json!({ "n": 1 }));
    }

    let (up_to_date, lagging, damaged) = (0, 1, 2);
    let old_data = cluster.node(damaged).folder().join("old");
    cluster.node_mut(damaged).kill();
    copy(&cluster.node(damaged).folder().join("data"), &old_data);
    cluster.node_mut(damaged).start();
    cluster.wait_until_stable();

    cluster.node_mut(lagging).kill();
    let acknowledged: Vec<(String, u64)> = devices
        .iter()
        .map(|device| {
            for n in 2..5 {
                cluster
                    .node(up_to_date)
                    .update_with_retry(device, &json!({ "n": n }));
            }
            let version = cluster
                .node(damaged)
                .update_with_retry(device, &json!({ "n": 5 }));
            (device.clone(), version)
        })
        .collect();

    cluster.node_mut(damaged).kill();
    corrupt(&cluster.node(damaged).folder().join("data"), &old_data);
    cluster.node_mut(up_to_date).kill();
    cluster.node_mut(lagging).start();
    watch(&mut cluster, damaged, &acknowledged);

    // The up-to-date node returns and forms a quorum with the lagging one.
    cluster.node_mut(up_to_date).start();
    for (device, version) in &acknowledged {
        eventually("acknowledged writes are present", || {
            let path = format!("/api/v1/devices/{device}/shadows/$classic");
            let shadow = cluster.node(up_to_date).get(&path)?;
            (shadow["version"].as_u64()? >= *version).then_some(())
        });
    }
    watch(&mut cluster, damaged, &acknowledged);

    for (device, version) in &acknowledged {
        let new_version = cluster
            .node(lagging)
            .update_with_retry(device, &json!({ "n": 6 }));
        assert!(new_version > *version);
    }
}

/// F16, G1, G2: a restored copy of a virtual machine's disk.
#[test]
#[ignore = "slow"]
fn f16_a_rolled_back_disk_loses_no_acknowledged_write() {
    check_stale_majority(|data, old| {
        fs::remove_dir_all(data).unwrap();
        copy(old, data);
    });
}

/// F28, G1, G2: an empty disk under an old identity.
#[test]
#[ignore = "slow"]
fn f28_a_wiped_disk_with_an_old_identity_loses_no_acknowledged_write() {
    check_stale_majority(|data, _| {
        for entry in fs::read_dir(data).unwrap() {
            let path = entry.unwrap().path();
            if path.is_dir() && !path.ends_with("cluster") {
                fs::remove_dir_all(path).unwrap();
            }
        }
    });
}

/// F14: a node rebuilds corrupt state from its log or from its peers, and serves no wrong reads
/// meanwhile.
#[test]
#[ignore = "slow"]
fn f14_damaged_state_of_one_node_is_found_and_rebuilt() {
    let mut cluster = Cluster::start();
    let acknowledged: Vec<(String, u64)> = (0..12)
        .map(|n| format!("camera-{n}"))
        .map(|device| {
            let version = cluster
                .node(0)
                .update_with_retry(&device, &json!({ "n": 1 }));
            (device, version)
        })
        .collect();

    cluster.node_mut(2).kill();
    let mut files = vec![cluster.node(2).folder().join("data/state")];
    let mut corrupted = 0;
    while let Some(path) = files.pop() {
        if path.is_dir() {
            files.extend(
                fs::read_dir(path)
                    .unwrap()
                    .map(|entry| entry.unwrap().path()),
            );
        } else {
            let mut bytes = fs::read(&path).unwrap();
            for offset in (0..bytes.len()).step_by(509) {
                bytes[offset] ^= 0x10;
            }
            fs::write(path, bytes).unwrap();
            corrupted += 1;
        }
    }
    assert!(corrupted > 0, "no file to corrupt");

    cluster.node_mut(2).start();
    for (device, version) in &acknowledged {
        for node in cluster.running() {
            assert_not_stale(node, device, *version);
        }
    }

    cluster.wait_until_stable();
    cluster.node_mut(0).kill();
    for (device, version) in &acknowledged {
        assert_eq!(cluster.node(2).shadow(device)["version"], *version);
    }
}
