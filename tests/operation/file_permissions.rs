//! The data directory holds keys and all device data, so only the node's user may access it.

use std::{
    fs,
    os::unix::fs::{MetadataExt as _, PermissionsExt as _, chown},
    path::{Path, PathBuf},
    process::Command,
};

use rustix::process::geteuid;
use umbel_tests::{ConfiguredNode, outcome, program};

const LISTENER_CONFIG: &str = "[[listener]]\nname = \"mqtt\"\nkind = \"tcp\"\nbind = \"127.0.0.1:0\"\nidentity = \"client-id\"\n";

const NOTHING: [PathBuf; 0] = [];

fn list_recursively(folder: &Path) -> Vec<PathBuf> {
    let mut found = vec![folder.to_owned()];
    if folder.is_dir() {
        for entry in fs::read_dir(folder).unwrap() {
            found.extend(list_recursively(&entry.unwrap().path()));
        }
    }
    found
}

fn open_to_others(folder: &Path) -> Vec<PathBuf> {
    let mode = |path: &Path| fs::metadata(path).map_or(0, |found| found.permissions().mode());
    let all = list_recursively(folder).into_iter();
    all.filter(|path| mode(path) & 0o077 != 0).collect()
}

#[test]
fn data_files_are_private_from_creation() {
    let mut node = ConfiguredNode::start(LISTENER_CONFIG, |_| ());
    let json = [("content-type", "application/json")];
    let path = "/api/v1/devices/lamp/shadows/$classic";
    assert_eq!(
        node.http("PUT", path, &json, b"{\"desired\":{\"n\":1}}")
            .status,
        201
    );
    let data = node.folder().join("data");
    assert!(list_recursively(&data).len() > 5);
    assert_eq!(open_to_others(&data), NOTHING);
    node.send_sigterm();
    assert_eq!(node.wait_for_exit(), Some(0));
    assert_eq!(open_to_others(&data), NOTHING);
}

#[test]
fn loose_permissions_are_fixed_at_startup_and_logged_once() {
    let mut first = ConfiguredNode::start(LISTENER_CONFIG, |_| ());
    first.send_sigterm();
    assert_eq!(first.wait_for_exit(), Some(0));

    let old_data = first.folder().join("data");
    let node = ConfiguredNode::start(LISTENER_CONFIG, |folder| {
        let data = folder.join("data");
        fs::rename(&old_data, &data).unwrap();
        for path in list_recursively(&data) {
            let mode = if path.is_dir() { 0o755 } else { 0o644 };
            fs::set_permissions(&path, fs::Permissions::from_mode(mode)).unwrap();
        }
    });

    assert_eq!(open_to_others(&node.folder().join("data")), NOTHING);
    let log = node.log();
    let notices = log.lines().filter(|line| line.contains("private now"));
    assert_eq!(notices.count(), 1, "{log}");
}

#[test]
#[ignore = "system: needs root"]
fn files_created_by_root_belong_to_the_service_user() {
    const NOBODY: u32 = 65534;
    assert!(geteuid().is_root(), "this test needs root");
    let home = tempfile::tempdir().unwrap();
    let data = home.path().join("data");
    fs::create_dir(&data).unwrap();
    chown(&data, Some(NOBODY), Some(NOBODY)).unwrap();
    let config = home.path().join("umbel.toml");
    let text = format!(
        "[node]\ndata_dir = \"{}\"\n[cluster]\nbind = \"127.0.0.1:0\"\n{LISTENER_CONFIG}",
        data.display()
    );
    fs::write(&config, text).unwrap();
    let mut command = Command::new(program("umbel"));
    command.args(["cluster", "init", "--config"]).arg(&config);
    let output = outcome(&mut command, "");
    assert_eq!(output.code, Some(0), "{}", output.error);
    for path in list_recursively(&data) {
        assert_eq!(
            fs::metadata(&path).unwrap().uid(),
            NOBODY,
            "{}",
            path.display()
        );
    }
    assert_eq!(open_to_others(&data), NOTHING);
}
