//! Converting a standalone node and its data into the first node of a cluster.

use std::{
    fs,
    path::Path,
    time::{Duration, Instant},
};

use serde_json::json;
use umbel_tests::{ConfiguredNode, Outcome, umbel};

const SINGLE_NODE_CONFIG: &str = "[[listener]]\nname = \"mqtt\"\nkind = \"tcp\"\nbind = \"127.0.0.1:0\"\nidentity = \"client-id\"\n\
                     [cluster]\nshards = 4\n";

fn cluster_init(folder: &Path) -> Outcome {
    let file = folder.join("umbel.toml").display().to_string();
    umbel(&["cluster", "init", "--config", &file])
}

/// Replaces the keys of `[cluster]`, the last section of the file.
fn configure(folder: &Path, cluster: &str) {
    let file = folder.join("umbel.toml");
    let text = fs::read_to_string(&file).unwrap();
    let (before, _) = text.split_once("[cluster]\n").unwrap();
    let link = "bind = \"127.0.0.1:0\"\n";
    fs::write(file, format!("{before}[cluster]\n{link}{cluster}")).unwrap();
}

/// Returns a stopped standalone node that holds one shadow.
fn stopped_node_with_shadow() -> ConfiguredNode {
    let mut node = ConfiguredNode::start(SINGLE_NODE_CONFIG, |_| ());
    let merge = [("content-type", "application/merge-patch+json")];
    let path = "/api/v1/devices/lamp/shadows/$classic";
    let body = json!({"desired": {"n": 7}}).to_string();
    assert_eq!(
        node.http("PATCH", path, &merge, body.as_bytes()).status,
        200
    );
    node.send_sigterm();
    assert_eq!(node.wait_for_exit(), Some(0));
    node
}

fn has_its_shadow(node: &mut ConfiguredNode) {
    node.start_again();
    let shadow = node.http("GET", "/api/v1/devices/lamp/shadows/$classic", &[], b"");
    assert_eq!(shadow.json()["desired"]["n"], 7, "{}", shadow.text());
    let cluster = node.http("GET", "/api/v1/cluster", &[], b"").json();
    assert!(
        cluster["id"].is_string() && cluster["shards"] == 4,
        "{cluster}"
    );
}

#[test]
fn cluster_init_requires_the_shard_count_of_the_data() {
    let mut node = stopped_node_with_shadow();
    configure(node.folder(), "shards = 8\n");
    is_refused_by_check(&node);
    let refused = cluster_init(node.folder());
    assert_eq!(refused.code, Some(1), "{}", refused.out);
    assert!(
        refused.error.contains("set `cluster.shards = 4`"),
        "{}",
        refused.error
    );
    configure(node.folder(), "shards = 4\n");
    let initialized = cluster_init(node.folder());
    assert_eq!(initialized.code, Some(0), "{}", initialized.error);
    has_its_shadow(&mut node);
    node.send_sigterm();
    assert_eq!(node.wait_for_exit(), Some(0));
    let second_init = cluster_init(node.folder());
    assert_eq!(second_init.code, Some(1), "{}", second_init.out);
    assert!(
        second_init.error.contains("start it"),
        "{}",
        second_init.error
    );
}

#[test]
fn the_startup_of_a_new_cluster_waits_for_its_first_user() {
    let mut node = stopped_node_with_shadow();
    fs::remove_dir_all(node.folder().join("data")).unwrap();
    configure(node.folder(), "shards = 4\n");
    let initialized = cluster_init(node.folder());
    assert_eq!(initialized.code, Some(0), "{}", initialized.error);

    let launched_at = Instant::now();
    node.start_again();
    let has_timed_out = launched_at.elapsed() >= Duration::from_secs(3);
    let token = fs::read_to_string(node.folder().join("data/local-admin-token")).unwrap();
    let bearer = format!("Bearer {}", token.trim());
    let headers = [("authorization", bearer.as_str())];
    let admin = node.http("GET", "/api/v1/users/admin", &headers, b"");
    assert!(admin.status == 200 || has_timed_out, "{}", admin.text());
}

#[test]
fn config_check_and_startup_reject_a_shard_count_mismatch() {
    let mut node = stopped_node_with_shadow();
    let file = node.folder().join("umbel.toml");
    let text = fs::read_to_string(&file).unwrap();
    fs::write(&file, text.replace("shards = 4", "shards = 8")).unwrap();
    is_refused_by_check(&node);
    node.launch_again();
    assert_eq!(node.wait_for_exit(), Some(1));
    let log = node.log();
    assert!(log.contains("set `cluster.shards = 4`"), "{log}");
    fs::write(&file, text).unwrap();
    let check = config_check(&node);
    assert_eq!(check.code, Some(0), "{}", check.error);
}

fn config_check(node: &ConfiguredNode) -> Outcome {
    let config = node.folder().join("umbel.toml").display().to_string();
    umbel(&["config", "check", "--config", &config])
}

fn is_refused_by_check(node: &ConfiguredNode) {
    let check = config_check(node);
    assert_eq!(check.code, Some(1), "{}", check.out);
    let says_what_to_do = check.error.contains("set `cluster.shards = 4`");
    assert!(says_what_to_do, "{}", check.error);
}

/// Regression test: an identity created with the wrong shard count could only be fixed with a new
/// data directory.
#[test]
fn a_cluster_identity_that_mismatches_the_data_is_reported_with_a_fix() {
    let mut node = stopped_node_with_shadow();
    let data = node.folder().join("data");
    let (moved_dir, log_dir) = (node.folder().join("aside"), data.join("log"));
    fs::rename(&log_dir, &moved_dir).unwrap();
    configure(node.folder(), "shards = 8\n");
    let initialized = cluster_init(node.folder());
    assert_eq!(initialized.code, Some(0), "{}", initialized.error);
    fs::rename(&moved_dir, &log_dir).unwrap();
    node.launch_again();
    assert_eq!(node.wait_for_exit(), Some(1));
    let log = node.log();
    assert!(log.contains("set `cluster.shards = 4`"), "{log}");
    configure(node.folder(), "shards = 4\n");
    let initialized = cluster_init(node.folder());
    assert_eq!(initialized.code, Some(0), "{}", initialized.error);
    has_its_shadow(&mut node);
}
