//! Maintenance mode outside Kubernetes.

use std::{fs, os::unix::fs::symlink, process::Command};

use rustix::process::Signal;
use umbel_testbed::{Process, log};
use umbel_tests::{eventually, program};

#[test]
fn the_node_starts_after_a_reload_and_an_upgrade_during_maintenance() {
    let original = program("umbel");
    // A hard link must be on the file system of the program.
    let folder = tempfile::tempdir_in(original.parent().unwrap()).unwrap();
    let path = |name: &str| folder.path().join(name);
    fs::hard_link(&original, path("umbel")).unwrap();
    let config = format!("[http]\nbind = '127.0.0.1:0'\n{}", super::backup::CONFIG);
    fs::write(path("umbel.toml"), config).unwrap();
    fs::write(path("maintenance"), "").unwrap();

    let mut command = Command::new(path("umbel"));
    command
        .args(["node", "--config"])
        .arg(path("umbel.toml"))
        .env("UMBEL__NODE__DATA_DIR", path("data"))
        .env("UMBEL_MAINTENANCE_FILE", path("maintenance"));
    let node = Process::spawn(folder.path(), command).unwrap();
    eventually("the node waits", || {
        log(folder.path())
            .contains("maintenance mode")
            .then_some(())
    });

    node.signal(Signal::HUP).unwrap();
    fs::remove_file(path("umbel")).unwrap();
    symlink(&original, path("umbel")).unwrap();
    fs::remove_file(path("maintenance")).unwrap();
    eventually("the node starts", || {
        path("data/state").exists().then_some(())
    });
}
