//! History and attachments after the loss of a disk: from a backup, or from the archive in S3.

use std::{fs, path::Path, time::UNIX_EPOCH};

use serde_json::{Value, json};
use umbel_tests::{Cluster, ClusterOptions, Member, Outcome, S3Server, eventually};

use super::removal::{ctl, history, put, report};
use crate::operation::history_erasure::{contains, erase, wait_for_purge};

const HOUR: i64 = 3_600;

fn back_up(node: &Member, file: &Path, flags: &[&str]) -> Outcome {
    let (server, file) = (node.server(), file.to_str().unwrap());
    node.umbel(&[&["backup", "--server", &server, "--out", file], flags].concat())
}

/// Returns the running cluster, and the summary of the restore.
fn restore(file: &Path, options: ClusterOptions) -> (Cluster, String) {
    let mut cluster = Cluster::without_nodes(options);
    cluster.prepare();
    let (node, file) = (cluster.node_mut(0), file.to_str().unwrap());
    let restored = node.umbel(&["restore", "--config", &node.config(), "--in", file]);
    assert_eq!(restored.code, Some(0), "{restored:?}");
    node.start();
    (cluster, restored.out)
}

fn wait_for_samples(node: &Member, device: &str, count: usize) -> Value {
    eventually(format!("{device} has {count} samples"), || {
        history(node, device).filter(|series| series["points"].as_array().unwrap().len() == count)
    })
}

#[test]
#[ignore = "slow"]
fn a_backup_restores_the_history_and_the_attachments_of_all_nodes() {
    let options = ClusterOptions {
        shards: 3,
        ..ClusterOptions::default()
    };
    let (mut old, folder) = (Cluster::with(options.clone()), tempfile::tempdir().unwrap());
    let devices = [0, 1, 2].map(|n| old.name_owned_by(n, "oven"));
    let picture = |device: &str| format!("/api/v1/devices/{device}/events/e/attachments/picture");
    // Larger than one chunk between nodes.
    let content = |device: &str| device.repeat(100_000).into_bytes();
    for (node, device) in old.running().zip(&devices) {
        report(node, device, 20, 1);
        put(node, &picture(device), &content(device));
    }
    let file = folder.path().join("complete");
    let saved = back_up(old.node(0), &file, &["--history", "--media"]);
    assert!(saved.out.contains("Media files: 3"), "{saved:?}");

    let cause = format!("cannot read the files of node {}", old.id(2));
    old.node_mut(2).terminate();
    let failed = back_up(old.node(0), &folder.path().join("partial"), &["--history"]);
    assert!(
        failed.code == Some(1) && failed.error.contains(&cause),
        "{failed:?}"
    );
    drop(old);

    let (mut new, _) = restore(&file, options);
    let check = |node: &Member| {
        for device in &devices {
            wait_for_samples(node, device, 1);
            eventually("the attachment is served", || {
                (node.http("GET", &picture(device), &[], b"").ok()?.body == content(device))
                    .then_some(())
            });
        }
    };
    check(new.node(0));
    // Restored files move like any others.
    let (first, successor) = (new.id(0).to_string(), new.add());
    new.wait_until_stable();
    for verb in ["drain", "remove"] {
        let output = ctl(new.node(successor), &[verb, &first, "--wait"]);
        assert_eq!(output.code, Some(0), "{output:?}");
    }
    check(new.node(successor));
}

/// Restarts the nodes, and returns a function that sets all clocks some hours ahead.
fn fake_clocks(cluster: &mut Cluster) -> impl Fn(i64) + use<> {
    let clocks = [0, 1, 2].map(|n| {
        let node = cluster.node_mut(n);
        node.kill();
        let clock = node.fake_clock();
        node.start();
        clock
    });
    move |hours| {
        for clock in &clocks {
            clock.set(hours * HOUR).unwrap();
        }
    }
}

/// Returns whether the bucket has a file of this part of a node's history.
fn is_archived(store: &S3Server, node: u64, part: &str) -> bool {
    let mut archives = fs::read_dir(store.bucket().join("umbel/history"))
        .into_iter()
        .flatten()
        .flatten();
    archives.any(|archive| {
        let index = fs::read_to_string(archive.path().join("index.json")).unwrap_or_default();
        archive
            .file_name()
            .to_string_lossy()
            .starts_with(&format!("node-{node}-"))
            && index.contains(part)
    })
}

#[test]
#[ignore = "slow, system: needs rclone and libfaketime"]
fn the_history_of_a_lost_disk_is_read_from_an_s3_store() {
    let store = S3Server::start();
    let extra_config = (store.config("right") + "[history]\narchive = true\n").leak();
    let options = ClusterOptions {
        shards: 3,
        extra_config,
        ..ClusterOptions::default()
    };
    let mut cluster = Cluster::with(options.clone());
    let set_clocks = fake_clocks(&mut cluster);
    cluster.wait_until_stable();
    let (device, id) = (cluster.name_owned_by(2, "oven"), cluster.id(2));
    report(cluster.node(2), &device, 20, 1);
    set_clocks(1);
    eventually("the sample is in the file of its day", || {
        let mut files = fs::read_dir(cluster.node(2).folder().join("data/history/samples")).ok()?;
        files
            .find(|file| file.as_ref().unwrap().path().extension() == Some("db".as_ref()))
            .map(drop)
    });
    set_clocks(25);
    eventually("the day is rolled up", || {
        cluster
            .node(2)
            .folder()
            .join("data/history/hourly")
            .exists()
            .then_some(())
    });
    for part in ["changes", "samples"] {
        eventually("the day is archived", || {
            is_archived(&store, id, part).then_some(())
        });
    }
    // The archive of a running node adds no duplicate.
    report(cluster.node(2), &device, 21, 2);

    cluster.node_mut(2).kill();
    cluster.node(2).wipe();
    for node in cluster.running() {
        assert_eq!(
            wait_for_samples(node, &device, 1)["missing_nodes"],
            json!([id])
        );
    }
    let node = cluster.node(1);
    eventually("the node is removed", || {
        ctl(node, &["remove", &id.to_string(), "--force"]);
        (wait_for_samples(node, &device, 1)["lost_nodes"] == json!([id])).then_some(())
    });
    let count_hourly = || {
        let series = node.get(&format!(
            "/api/v1/devices/{device}/history?metric=t&from=-20d&step=1h"
        ))?;
        series["points"][0]["count"].as_u64()
    };
    assert_eq!(eventually("the hourly value is served", count_hourly), 1);

    let file = node.folder().join("backup");
    assert_eq!(back_up(node, &file, &[]).code, Some(0));
    let restored_at = UNIX_EPOCH.elapsed().unwrap().as_millis();
    let (new, summary) = restore(&file, options);
    assert!(summary.contains("History files from S3"), "{summary}");
    wait_for_samples(new.node(0), &device, 1);
    drop(new);
    remove_archives_since(&store, restored_at);

    set_clocks(10 * 24);
    eventually("the raw samples expire in the bucket", || {
        (!is_archived(&store, id, "samples")).then_some(())
    });
    assert_eq!(eventually("the hourly value is served", count_hourly), 1);
    erase_from_archive(node, &store, &device);
}

/// A restored cluster archives its own copy, which an erasure in the original cluster does not cover.
fn remove_archives_since(store: &S3Server, start_millis: u128) {
    for archive in fs::read_dir(store.bucket().join("umbel/history")).unwrap() {
        let path = archive.unwrap().path();
        let (_, admitted_at) = path.to_str().unwrap().rsplit_once('-').unwrap();
        if admitted_at.parse::<u128>().unwrap() >= start_millis {
            fs::remove_dir_all(path).unwrap();
        }
    }
}

fn erase_from_archive(node: &Member, store: &S3Server, device: &str) {
    assert!(contains(&store.bucket(), device));
    erase(node, device);
    wait_for_purge(node, device);
    assert!(!contains(&store.bucket(), device));
}

#[test]
#[ignore = "slow, system: needs rclone and libfaketime"]
fn a_backup_with_history_is_completed_from_an_s3_store() {
    let store = S3Server::start();
    let extra_config = (store.config("right") + "[history]\narchive = true\n").leak();
    let options = ClusterOptions {
        nodes: 1,
        shards: 1,
        extra_config,
        ..ClusterOptions::default()
    };
    let mut cluster = Cluster::with(options.clone());
    let node = cluster.node_mut(0);
    node.kill();
    let clock = node.fake_clock();
    node.start();
    report(node, "oven", 20, 1);
    let file = node.folder().join("backup");
    assert_eq!(back_up(node, &file, &["--history"]).code, Some(0));
    report(node, "oven", 21, 2);

    clock.set(HOUR).unwrap();
    eventually("the samples are in the file of their day", || {
        let files = fs::read_dir(node.folder().join("data/history/samples")).ok()?;
        files
            .flatten()
            .find(|file| file.path().extension() == Some("db".as_ref()))
    });
    clock.set(25 * HOUR).unwrap();
    eventually("the day is archived", || {
        is_archived(&store, 1, "samples").then_some(())
    });

    // The first sample is in both the backup and the archive.
    let (new, _) = restore(&file, options);
    wait_for_samples(new.node(0), "oven", 2);
}
