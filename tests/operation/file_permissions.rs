//! The data folder holds keys and everything that devices ever said: it is for the user who runs the node.

use std::{
    fs,
    os::unix::fs::{MetadataExt as _, PermissionsExt as _, chown},
    path::{Path, PathBuf},
    process::Command,
};

use rustix::process::geteuid;
use umbel_tests::{Served, outcome, program};

const DOOR: &str = "[[listener]]\nname = \"mqtt\"\nkind = \"tcp\"\nbind = \"127.0.0.1:0\"\nidentity = \"client-id\"\n";

const NOTHING: [PathBuf; 0] = [];

fn everything(folder: &Path) -> Vec<PathBuf> {
    let mut found = vec![folder.to_owned()];
    if folder.is_dir() {
        for entry in fs::read_dir(folder).unwrap() {
            found.extend(everything(&entry.unwrap().path()));
        }
    }
    found
}

fn open_to_others(folder: &Path) -> Vec<PathBuf> {
    let mode = |path: &Path| fs::metadata(path).map_or(0, |found| found.permissions().mode());
    let all = everything(folder).into_iter();
    all.filter(|path| mode(path) & 0o077 != 0).collect()
}

#[test]
fn nobody_else_can_read_the_data_of_a_node_from_its_first_byte_on() {
    let mut node = Served::start(DOOR, |_| ());
    let json = [("content-type", "application/json")];
    let path = "/api/v1/devices/lamp/shadows/$classic";
    assert_eq!(
        node.http("PUT", path, &json, b"{\"desired\":{\"n\":1}}")
            .status,
        201
    );
    let data = node.folder().join("data");
    assert!(everything(&data).len() > 5);
    assert_eq!(open_to_others(&data), NOTHING);
    node.ask_to_end();
    assert_eq!(node.ended(), Some(0));
    assert_eq!(open_to_others(&data), NOTHING);
}

#[test]
fn what_an_earlier_release_left_open_is_closed_at_the_next_start_and_told_once() {
    let mut first = Served::start(DOOR, |_| ());
    first.ask_to_end();
    assert_eq!(first.ended(), Some(0));
    let left = first.folder().join("data");
    let node = Served::start(DOOR, |folder| {
        let data = folder.join("data");
        fs::rename(&left, &data).unwrap();
        for path in everything(&data) {
            let mode = if path.is_dir() { 0o755 } else { 0o644 };
            fs::set_permissions(&path, fs::Permissions::from_mode(mode)).unwrap();
        }
    });
    assert_eq!(open_to_others(&node.folder().join("data")), NOTHING);
    let log = node.log();
    let told = log.lines().filter(|line| line.contains("private now"));
    assert_eq!(told.count(), 1, "{log}");
}

#[test]
#[ignore = "system: needs root"]
fn what_root_makes_for_a_node_belongs_to_the_user_who_runs_it() {
    const NOBODY: u32 = 65534;
    assert!(geteuid().is_root(), "this test needs root");
    let home = tempfile::tempdir().unwrap();
    let data = home.path().join("data");
    fs::create_dir(&data).unwrap();
    chown(&data, Some(NOBODY), Some(NOBODY)).unwrap();
    let config = home.path().join("umbel.toml");
    let text = format!(
        "[node]\ndata_dir = \"{}\"\n[cluster]\nbind = \"127.0.0.1:0\"\n{DOOR}",
        data.display()
    );
    fs::write(&config, text).unwrap();
    let mut command = Command::new(program("umbel"));
    command.args(["cluster", "init", "--config"]).arg(&config);
    let made = outcome(&mut command, "");
    assert_eq!(made.code, Some(0), "{}", made.error);
    for path in everything(&data) {
        assert_eq!(
            fs::metadata(&path).unwrap().uid(),
            NOBODY,
            "{}",
            path.display()
        );
    }
    assert_eq!(open_to_others(&data), NOTHING);
}
