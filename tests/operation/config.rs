//! The whole configuration is validated before startup, and errors name the file, line and key.

use std::{
    fs,
    path::{Path, PathBuf},
    process::Command,
};

use tempfile::TempDir;
use umbel_testbed::Network;
use umbel_tests::{ConfiguredNode, Outcome, eventually, outcome, program};

/// `EX_USAGE`.
const EXIT_USAGE: Option<i32> = Some(64);

struct File {
    _folder: TempDir,
    path: PathBuf,
}

impl File {
    fn with(text: &str) -> Self {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("umbel.toml");
        fs::write(&path, text).unwrap();
        Self {
            _folder: folder,
            path,
        }
    }

    fn config(&self, arguments: &[&str], environment: &[(&str, &str)]) -> Outcome {
        let mut command = Command::new(program("umbel"));
        command
            .arg("config")
            .args(arguments)
            .arg("--config")
            .arg(&self.path)
            .envs(environment.iter().copied());
        outcome(&mut command, "")
    }
}

fn assert_config_rejected(text: &str, expected_parts: &[&str]) {
    let file = File::with(text);
    let output = file.config(&["check"], &[]);
    assert_eq!(output.code, EXIT_USAGE, "{text}: {output:?}");
    let name = file.path.display().to_string();
    for part in expected_parts.iter().copied().chain([name.as_str()]) {
        assert!(
            output.error.contains(part),
            "{text}: `{part}` is not in {}",
            output.error
        );
    }
}

#[test]
fn invalid_settings_are_reported_with_file_line_and_key() {
    assert_config_rejected(
        "[node]\nid = 1\ndatadir = \"x\"\n",
        &["umbel.toml:3", "datadir", "did you mean `data_dir`?"],
    );
    assert_config_rejected("[node]\nid = \"one\"\n", &["umbel.toml:2", "invalid type"]);
    assert_config_rejected(
        "[node]\nbatching_delay = \"2s\"\n",
        &["node.batching_delay", "at most 200ms"],
    );
    assert_config_rejected(
        "[actors]\nreport_round = \"2s\"\n",
        &["actors.report_round", "exceeds 1s"],
    );
    assert_config_rejected("[node\n", &["umbel.toml:1"]);
    assert_config_rejected(
        "[mqtt]\nreceive_maximum = 0\n",
        &["mqtt.receive_maximum", "must not be 0"],
    );
    assert_config_rejected("[mqtt]\nkeep_alive_max = \"soon\"\n", &["soon", "30s"]);
    assert_config_rejected(
        "[log]\nlevel = \"loud\"\n",
        &["log.level", "`loud` is not a log level"],
    );
    assert_config_rejected("[http]\nbind = \"0.0.0.0:0\"\n", &["http.bind", "loopback"]);
    assert_config_rejected(
        "[policy]\ndevice = \"/nowhere/policy.json\"\n",
        &["/nowhere/policy.json"],
    );
    assert_config_rejected(
        "[[user]]\nname = \"app\"\npassword_hash = \"secret\"\n",
        &["user `app`", "umbel user hash"],
    );
    // A hash of another algorithm could never match a password.
    assert_config_rejected(
        "[[user]]\nname = \"app\"\npassword_hash = \"$pbkdf2-sha256$i=4096$c2FsdHNhbHQ$aGFzaGhhc2hoYXNoaGFzaA\"\n",
        &["user `app`", "umbel user hash"],
    );
    let listener = |kind: &str, bind: &str, identity: &str| {
        format!(
            "[[listener]]\nname = \"door\"\nkind = \"{kind}\"\nbind = \"{bind}\"\nidentity = \"{identity}\"\n"
        )
    };
    assert_config_rejected(
        &listener("tcp", "0.0.0.0:0", "client-id"),
        &["listener `door`", "loopback"],
    );
    assert_config_rejected(
        &listener("tcp", "127.0.0.1:0", "certificate"),
        &["listener `door`", "tls"],
    );
    assert_config_rejected(
        &listener("tls", "127.0.0.1:0", "certificate"),
        &["tls.ca", "umbel ca init"],
    );
    assert_config_rejected(
        &listener("pigeon", "127.0.0.1:0", "client-id"),
        &["umbel.toml:3", "pigeon"],
    );
}

#[test]
fn invalid_certificates_are_detected_before_startup() {
    let folder = tempfile::tempdir().unwrap();
    let rubbish = folder.path().join("rubbish.pem");
    fs::write(&rubbish, "no certificate").unwrap();
    let path = rubbish.display();
    assert_config_rejected(
        &format!(
            "[tls]\nca = \"{path}\"\ncertificate = \"{path}\"\nkey = \"{path}\"\n[aws]\nbind = \"127.0.0.1:0\"\n"
        ),
        &["tls.ca", "rubbish.pem"],
    );
}

#[test]
fn the_environment_overrides_the_file_and_each_value_shows_its_origin() {
    let file = File::with("[node]\nid = 7\n");
    let show_output = file.config(&["show", "--origin"], &[("UMBEL__NODE__DRAIN", "5s")]);
    assert_eq!(show_output.code, Some(0), "{}", show_output.error);
    let line = |start: &str| {
        let found = show_output.out.lines().find(|line| line.starts_with(start));
        found
            .unwrap_or_else(|| panic!("{start} in {}", show_output.out))
            .to_owned()
    };
    assert!(line("id = 7").ends_with("umbel.toml"));
    assert!(line("drain = \"5s\"").ends_with("environment UMBEL__NODE__DRAIN"));
    assert!(line("shards = 64").ends_with("default"));

    for (name, value, part) in [
        ("UMBEL__NODE__DRIAN", "5s", "did you mean `drain`?"),
        ("UMBEL__NODE__DRAIN", "soon", "not a duration"),
        (
            "UMBEL__CLUSTER__SHARDS",
            "0",
            "cluster.shards: must not be 0",
        ),
    ] {
        let check_output = file.config(&["check"], &[(name, value)]);
        assert_eq!(check_output.code, EXIT_USAGE, "{name}={value}");
        assert!(
            check_output.error.contains(part) && check_output.error.contains(name),
            "{}",
            check_output.error
        );
    }
}

const PASSWORD_HASH: &str =
    "$argon2id$v=19$m=19456,t=2,p=1$c2FsdHNhbHRzYWx0$aGFzaGhhc2hoYXNoaGFzaGhhc2hoYXNoaGFzaGhhc2g";

#[test]
#[ignore = "system: needs root"]
fn the_shipped_configuration_is_valid() {
    let shipped = Path::new(env!("CARGO_MANIFEST_DIR")).join("../node/deploy/umbel.toml");
    let text = fs::read_to_string(shipped).unwrap();
    let folder = tempfile::tempdir().unwrap();
    umbel_tests::TestCa::create(folder.path());
    let certificates = folder.path().join("ca").display().to_string();
    let text = text.replace("/etc/umbel", &certificates);
    let data = folder.path().join("data").display().to_string();
    let text = text.replace("/var/lib/umbel", &data);
    // Check the file as shipped and with all optional settings enabled. A commented-out setting has
    // no space after the `#`.
    let uncommented = text.lines().map(|line| match line.strip_prefix('#') {
        Some(setting) if !setting.starts_with(' ') => setting,
        Some(_) | None => line,
    });
    let uncommented: Vec<_> = uncommented.collect();
    let uncommented = uncommented
        .join("\n")
        .replace("$argon2id$...", PASSWORD_HASH);
    // The file uses fixed ports, which other clusters on this machine may occupy.
    let mut network = Network::create().unwrap();
    let machine = network.add_node().unwrap();
    for text in [text, uncommented] {
        let file = File::with(&text);
        let output = machine.inside(|| file.config(&["check"], &[])).unwrap();
        assert_eq!(output.code, Some(0), "{}", output.error);
    }
}

#[test]
fn the_configuration_reference_is_up_to_date() {
    let page = Path::new(env!("CARGO_MANIFEST_DIR")).join("../docs/configuration.md");
    let outcome = umbel_tests::umbel(&["config", "reference"]);
    let is_same = outcome.out == fs::read_to_string(page).unwrap();
    assert!(
        is_same,
        "regenerate it: `umbel config reference >docs/configuration.md`"
    );
}

const LISTENER_CONFIG: &str = "[[listener]]\nname = \"mqtt\"\nkind = \"tcp\"\nbind = \"127.0.0.1:0\"\nidentity = \"client-id\"\n";

/// Runs a node that is expected to fail at startup.
fn fails(toml: &str) -> Outcome {
    let file = File::with(toml);
    let mut command = Command::new(program("umbel"));
    command.arg("node").arg("--config").arg(&file.path);
    outcome(&mut command, "")
}

#[test]
fn a_node_rejects_the_data_of_a_later_release() {
    let mut node = ConfiguredNode::start(LISTENER_CONFIG, |_| ());
    let data = node.folder().join("data");
    let release_file = data.join("log/release");
    eventually("the node records its release", || {
        let recorded = fs::read_to_string(&release_file).ok()?;
        (recorded.trim() == env!("CARGO_PKG_VERSION")).then_some(())
    });
    node.send_sigterm();
    assert_eq!(node.wait_for_exit(), Some(0));

    fs::write(&release_file, "99.0.0\n").unwrap();
    let data = data.display();
    let refused = fails(&format!("[node]\ndata_dir = \"{data}\"\n{LISTENER_CONFIG}"));
    assert!(
        refused.error.contains("holds data of release 99.0.0"),
        "{}",
        refused.error
    );
}

#[test]
fn a_failed_start_reports_the_cause_and_leaves_the_data_intact() {
    let mut node = ConfiguredNode::start(LISTENER_CONFIG, |_| ());
    let data = node.folder().join("data");
    let data = data.display();
    let head = format!("[node]\ndata_dir = \"{data}\"\n[http]\nbind = \"127.0.0.1:0\"\n");
    let in_use = fails(&format!("{head}{LISTENER_CONFIG}"));
    assert_eq!(in_use.code, Some(1));
    assert!(
        in_use.error.contains("in use by another process"),
        "{}",
        in_use.error
    );

    let busy_address = node.listener_address("mqtt");
    let other_dir = tempfile::tempdir().unwrap();
    let other_dir = other_dir.path().display();
    let busy_port_config = format!(
        "[node]\ndata_dir = \"{other_dir}\"\n[http]\nbind = \"127.0.0.1:0\"\n{LISTENER_CONFIG}"
    )
    .replace(
        "127.0.0.1:0\"\nidentity",
        &format!("{busy_address}\"\nidentity"),
    );
    let refused = fails(&busy_port_config);
    assert_eq!(refused.code, Some(1));
    assert!(
        refused.error.contains(&busy_address.to_string()),
        "{}",
        refused.error
    );
    assert!(refused.error.contains("in use"), "{}", refused.error);

    assert_eq!(node.http("GET", "/livez", &[], b"").status, 200);
    node.send_sigterm();
    assert_eq!(node.wait_for_exit(), Some(0));
    let mut refused_text = String::new();
    // With another cluster's settings, every key would be looked up in the wrong place.
    for (toml, part) in [
        (
            format!("{head}{LISTENER_CONFIG}[cluster]\nshards = 8\n"),
            "64 shards",
        ),
        (
            format!("{head}{LISTENER_CONFIG}").replace("[node]", "[node]\nid = 2"),
            "node 1",
        ),
    ] {
        let refused = fails(&toml);
        assert_eq!(refused.code, Some(1), "{}", refused.error);
        assert!(refused.error.contains(part), "{}", refused.error);
        if refused_text.is_empty() {
            refused_text = refused.error;
        }
    }
    // The shutdown was clean, so no recovery was needed.
    assert!(!refused_text.contains("was not closed"), "{refused_text}");
    let no_listener = fails(&head);
    assert_eq!(no_listener.code, EXIT_USAGE);
    assert!(
        no_listener.error.contains("[[listener]]"),
        "{}",
        no_listener.error
    );
}
