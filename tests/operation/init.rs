//! `umbel init` in a directory of its own. The package test covers the installed service.

use std::{
    fs,
    net::{SocketAddr, TcpListener},
    path::{Path, PathBuf},
    process::Command,
};

use serde_json::{Value, json};
use tempfile::TempDir;
use umbel_tests::{Https, Outcome, Session, outcome, program, umbel};

const SHIPPED: &str = include_str!("../../node/deploy/umbel.toml");

/// A node's directory. Dropping it kills the node.
struct Installation(TempDir);

impl Installation {
    fn new() -> Self {
        Self(tempfile::tempdir().unwrap())
    }

    fn path(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }

    fn read(&self, name: &str) -> String {
        fs::read_to_string(self.path(name)).unwrap()
    }

    fn init(&self, arguments: &[&str]) -> Outcome {
        outcome(&mut self.init_command(arguments), "")
    }

    fn init_command(&self, arguments: &[&str]) -> Command {
        let mut command = Command::new(program("umbel"));
        command
            .args(["init", "--any-port", "--bind", "127.0.0.1", "--dir"])
            .arg(self.0.path())
            .env("UMBEL__CLUSTER__SHARDS", "2")
            .args(arguments);
        command
    }

    /// Returns the first bind address after `marker` in the configuration.
    fn address(&self, marker: &str) -> SocketAddr {
        let text = self.read("umbel.toml");
        let (_, section) = text.split_once(marker).unwrap();
        let (_, value) = section.split_once("bind = \"").unwrap();
        value.split('"').next().unwrap().parse().unwrap()
    }

    fn ctl(&self, arguments: &[&str]) -> String {
        let mut command = Command::new(program("umbel"));
        command
            .args(["ctl", "--server", &self.address("[http]").to_string()])
            .current_dir(self.0.path());
        succeeds(outcome(command.args(arguments), ""))
    }

    fn publish_as(&self, device: &str, credentials: &Path) {
        let topic = format!("umbel/devices/{device}/telemetry");
        let [ca, certificate, key] =
            ["ca.pem", "device.pem", "device.key"].map(|name| credentials.join(name));
        let mut session = Session::new(device).with_certificate(&ca, &certificate, &key);

        assert_eq!(session.try_open(self.address("\"mqtts\"")), Some(0));
        assert_eq!(session.publish(&topic, "{}"), 0);
    }
}

impl Drop for Installation {
    fn drop(&mut self) {
        if let Ok(pid) = fs::read_to_string(self.path("umbel.pid")) {
            let script = format!("kill -KILL {pid}");
            drop(Command::new("sh").args(["-c", &script]).status());
        }
    }
}

fn succeeds(outcome: Outcome) -> String {
    assert_eq!(outcome.code, Some(0), "{}\n{}", outcome.out, outcome.error);
    outcome.out
}

fn fails(outcome: &Outcome, reason: &str) {
    assert_eq!(outcome.code, Some(1), "{}", outcome.out);
    assert!(outcome.error.contains(reason), "{}", outcome.error);
}

#[test]
fn devices_connect_and_the_administrator_logs_in_after_init() {
    let node = Installation::new();
    let output = succeeds(node.init(&["localhost"]));

    let (_, code) = output.split_once("/login#code=").unwrap();
    let login = json!({ "code": code.lines().next() });
    let api = Https::new(node.address("[api]"), &node.path("ca.pem"), None);
    assert_eq!(api.call("GET", "devices", &Value::Null).status, 401);
    api.ok("POST", "login/link", &login);
    assert!(
        !node
            .read("umbel.log")
            .contains(node.read("data/admin-password").trim())
    );

    node.ctl(&["device", "create", "door-7"]);
    node.publish_as("door-7", &node.path("door-7"));

    // A repeat also stores the CA on a node that has users but cannot sign.
    node.ctl(&["resource", "delete", "authority", "default", "--force"]);
    let files = || ["umbel.toml", "ca.key", "server.key", "umbel.pid"].map(|name| node.read(name));
    let before = files();
    succeeds(node.init(&["localhost"]));
    assert_eq!(files(), before);

    fs::write(node.path("fleet.csv"), "id\ndoor-8\n").unwrap();
    node.ctl(&["device", "import", "fleet.csv", "--certificates"]);
    node.publish_as("door-8", &node.path("devices/door-8"));
}

#[test]
fn init_keeps_existing_files_and_rejects_bad_names() {
    let node = Installation::new();
    for host in ["https://localhost", "localhost:8883", "0.0.0.0"] {
        fails(&node.init(&[host]), host);
    }
    let edited = SHIPPED.replace("1883", "1884");
    fs::write(node.path("umbel.toml"), &edited).unwrap();
    fails(&node.init(&["localhost"]), "your own settings");
    assert_eq!(node.read("umbel.toml"), edited);
    assert_eq!(fs::read_dir(node.path("")).unwrap().count(), 1);

    fs::write(node.path("umbel.toml"), SHIPPED).unwrap();
    succeeds(umbel(&[
        "ca",
        "--dir",
        node.0.path().to_str().unwrap(),
        "init",
    ]));
    let ca_key = node.read("ca.key");
    succeeds(node.init(&["localhost", "--no-start"]));
    assert_eq!(node.read("umbel.toml.before-init"), SHIPPED);
    assert_eq!(node.read("ca.key"), ca_key);
    assert!(!node.path("umbel.pid").exists());

    fails(&node.init(&["other.test"]), "not for `other.test`");
    fails(&node.init(&["localhost", "--cluster"]), "standalone");
}

#[test]
fn a_joined_node_accepts_the_devices_of_the_first_node() {
    let first = Installation::new();
    succeeds(first.init(&["127.0.0.1", "--cluster"]));
    first.ctl(&["device", "create", "door-7"]);
    let output = first.ctl(&["cluster", "join-token"]);
    let mut words = output.split_whitespace();
    let token = words.find(|word| word.starts_with("umbel-join.")).unwrap();

    let second = Installation::new();
    fs::write(second.path("umbel.toml"), SHIPPED).unwrap();
    fs::create_dir_all(second.path("data/log")).unwrap();
    fs::write(second.path("data/log/segment"), "standalone").unwrap();
    let seed = first.address("[cluster]").to_string();
    let ca = first.0.path().to_str().unwrap();
    for _ in 0..2 {
        succeeds(second.init(&[
            "127.0.0.1",
            "--join",
            &seed,
            "--token",
            token,
            "--ca-dir",
            ca,
        ]));
    }
    assert_eq!(second.read("data/log/segment"), "standalone");
    assert!(second.path("data/joined/log").exists());
    assert!(!second.path("ca.key").exists());
    second.publish_as("door-7", &first.path("door-7"));
}

#[test]
fn a_repeated_init_signs_an_existing_key_and_rejects_changed_flags() {
    let node = Installation::new();
    let arguments = ["localhost", "--no-start", "--key-type", "p-256"];
    succeeds(node.init(&arguments));
    let key = node.read("server.key");
    fs::remove_file(node.path("server.pem")).unwrap();
    succeeds(node.init(&arguments));
    assert_eq!(node.read("server.key"), key);

    fails(
        &node.init(&["localhost", "--key-type", "rsa-2048"]),
        "--key-type",
    );
    let edited = node.read("umbel.toml").replace("127.0.0.1", "127.0.0.2");
    fs::write(node.path("umbel.toml"), edited).unwrap();
    fails(&node.init(&arguments), "--bind contradicts");
}

#[test]
fn a_repeated_import_saves_the_keys_that_an_earlier_one_holds() {
    let node = Installation::new();
    succeeds(node.init(&["localhost"]));
    fs::write(node.path("fleet.csv"), "id\ndoor-8\n").unwrap();
    // The first download fails, because the device's directory cannot be created.
    fs::create_dir_all(node.path("broken")).unwrap();
    std::os::unix::fs::symlink("door-8", node.path("broken/door-8")).unwrap();
    let import = ["device", "import", "fleet.csv", "--certificates"];
    let mut command = Command::new(program("umbel"));
    command
        .args(["ctl", "--server", &node.address("[http]").to_string()])
        .args(import)
        .args(["--out", "broken"])
        .current_dir(node.path(""));
    assert!(outcome(&mut command, "").error.contains("cannot save"));

    node.ctl(&import);
    node.publish_as("door-8", &node.path("devices/door-8"));
}

#[test]
fn a_failed_init_removes_only_a_configuration_that_it_created() {
    let node = Installation::new();
    let occupied = TcpListener::bind("127.0.0.1:0").unwrap();
    let arguments = ["localhost", "--no-start"];
    let mut conflicting = node.init_command(&arguments);
    conflicting.env(
        "UMBEL__HTTP__BIND",
        occupied.local_addr().unwrap().to_string(),
    );
    fails(&outcome(&mut conflicting, ""), "no configuration was saved");
    assert!(!node.path("umbel.toml").exists());

    succeeds(node.init(&arguments));
    fails(&outcome(&mut conflicting, ""), "run this command again");
    assert!(node.path("umbel.toml").exists());
}

#[test]
fn a_cluster_that_advertises_a_loopback_address_is_advised_to_bind_it() {
    let node = Installation::new();
    let directory = node.0.path().to_str().unwrap();
    let result = umbel(&[
        "init",
        "127.0.0.1",
        "--cluster",
        "--no-start",
        "--dir",
        directory,
    ]);
    fails(&result, "add --bind 127.0.0.1");
}
