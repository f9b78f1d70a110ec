//! F34, G13: certificate reloads. Invalid files never replace working ones.

use std::{fs, path::Path, process::Command};

use umbel_tests::{BackgroundProcess, ConfiguredNode, Outcome, TestCa, eventually, outcome, umbel};

const TLS_NODE_CONFIG: &str = r#"
[tls]
ca = "@/ca/ca.pem"
certificate = "@/ca/server.pem"
key = "@/ca/server.key"
reload_interval = "0s"

[[listener]]
name = "own"
kind = "tls"
bind = "127.0.0.1:0"
identity = "certificate"

[aws]
bind = "127.0.0.1:0"
"#;

const RELOADS: &str = "umbel_tls_reloads_total";

fn metric_value(node: &ConfiguredNode, name: &str) -> f64 {
    let page = node.http("GET", "/metrics", &[], b"").text();
    let line = page.lines().find_map(|line| line.strip_prefix(name));
    line.unwrap().trim().parse().unwrap()
}

fn reloads(node: &ConfiguredNode, outcome: &str) -> f64 {
    metric_value(node, &format!("{RELOADS}{{outcome=\"{outcome}\"}}"))
}

/// Asks for a reload and waits for its outcome.
fn reload(node: &ConfiguredNode, outcome: &str) {
    let before = reloads(node, outcome);
    node.send_sighup();
    eventually(format!("a reload is {outcome}"), || {
        (reloads(node, outcome) > before).then_some(())
    });
}

/// Builds a client command that trusts the CA in `ca_dir` and presents one of its certificates.
fn client_command(
    program: &str,
    node: &ConfiguredNode,
    ca_dir: &Path,
    name: &str,
    topic: &str,
) -> Command {
    let file = |name: String| ca_dir.join(name).display().to_string();
    let mut command = Command::new(program);
    command
        .args([
            "-h",
            "localhost",
            "-p",
            &node.listener_address("own").port().to_string(),
        ])
        .args(["--cafile", &file("ca.pem".to_owned())])
        .args(["--cert", &file(format!("{name}.pem"))])
        .args(["--key", &file(format!("{name}.key"))])
        .args(["-i", name, "-q", "1"])
        .args(["-t", &format!("$aws/things/{name}/shadow/{topic}")]);
    command
}

/// Publishes as a device of this CA.
fn publish_as_device(node: &ConfiguredNode, ca_dir: &Path) -> Outcome {
    let mut command = client_command("mosquitto_pub", node, ca_dir, "lamp", "get");
    outcome(command.args(["-m", "{}"]), "")
}

/// Calls the AWS data plane as a device of this CA. The output is the HTTP status if TLS succeeds.
fn call_data_plane(node: &ConfiguredNode, ca_dir: &Path) -> Outcome {
    let file = |name: &str| ca_dir.join(name).display().to_string();
    let url = format!(
        "https://localhost:{}/things/lamp/shadow",
        node.listener_address("aws").port()
    );
    let mut command = Command::new("curl");
    command
        .args([
            "-s",
            "-o",
            "/dev/null",
            "-w",
            "%{http_code}",
            "--max-time",
            "20",
        ])
        .args(["--cacert", &file("ca.pem"), "--cert", &file("lamp.pem")])
        .args(["--key", &file("lamp.key"), &url]);
    outcome(&mut command, "")
}

/// F34: all listeners serve renewed certificates without a restart, and existing connections stay
/// open.
#[test]
#[ignore = "system: needs Mosquitto"]
fn f34_new_certificates_are_offered_after_sighup_and_sessions_stay() {
    let node = ConfiguredNode::start(TLS_NODE_CONFIG, |folder| {
        let ca = TestCa::create(folder);
        ca.issue("lamp");
        ca.issue("viewer");
    });
    let old = node.folder().join("ca");
    assert_eq!(publish_as_device(&node, &old).code, Some(0));
    assert_eq!(call_data_plane(&node, &old).out, "404");

    // Replace the CA entirely, which invalidates all old certificates.
    let other = tempfile::tempdir().unwrap();
    TestCa::create(other.path()).issue("lamp");
    let new = other.path().join("ca");
    let old_backup = node.folder().join("kept");
    copy(&old, &old_backup);
    copy(&new, &old);
    assert_eq!(
        publish_as_device(&node, &old_backup).code,
        Some(0),
        "no reload was requested yet"
    );

    let mut subscriber = client_command(
        "mosquitto_sub",
        &node,
        &old_backup,
        "viewer",
        "update/delta",
    );
    let subscriber = BackgroundProcess::start(subscriber.args(["-C", "1", "-W", "30"]));
    eventually("the viewer is connected", || {
        let device = node.http("GET", "/api/v1/devices/viewer", &[], b"");
        (device.status == 200 && device.json()["state"] == "online").then_some(())
    });

    reload(&node, "done");
    let published = publish_as_device(&node, &new);
    assert_eq!(published.code, Some(0), "{}", published.error);
    assert_eq!(call_data_plane(&node, &new).out, "404");

    // The viewer could not reconnect with its old certificate, so a delta proves that it stayed
    // connected.
    let merge = [("content-type", "application/merge-patch+json")];
    let path = "/api/v1/devices/viewer/shadows/$classic";
    let update = br#"{"desired":{"colour":"red"}}"#;
    assert_eq!(node.http("PATCH", path, &merge, update).status, 200);
    let delta = subscriber.finish();
    assert!(delta.contains("red"), "{delta}");

    assert_ne!(
        publish_as_device(&node, &old_backup).code,
        Some(0),
        "the old CA is still trusted"
    );
    assert_ne!(
        call_data_plane(&node, &old_backup).out,
        "404",
        "the old CA is still trusted"
    );
}

/// Otherwise only a restart would clear the expiry alert for a certificate that is no longer
/// served.
#[test]
fn f34_the_expiry_metric_of_a_replaced_certificate_is_cleared() {
    let node = ConfiguredNode::start(TLS_NODE_CONFIG, |folder| drop(TestCa::create(folder)));
    let expiry_of = |subject: &str| {
        let series = "umbel_certificate_expiry_timestamp_seconds";
        metric_value(
            &node,
            &format!("{series}{{certificate=\"server\",subject=\"{subject}\"}}"),
        )
    };
    assert!(expiry_of("localhost") > 0.0);
    let ca_dir = node.folder().join("ca").display().to_string();
    let issued = umbel(&[
        "ca",
        "--dir",
        &ca_dir,
        "server",
        "mqtt.example",
        "localhost",
    ]);
    assert_eq!(issued.code, Some(0), "{}", issued.error);
    reload(&node, "done");
    assert!(expiry_of("mqtt.example") > 0.0 && expiry_of("localhost").is_nan());
}

/// Kubernetes updates a Secret by replacing a symbolic link to its directory.
#[test]
fn f34_changed_files_are_loaded_without_a_signal() {
    let publish = |folder: &Path, version: &str| {
        std::os::unix::fs::symlink(version, folder.join("next")).unwrap();
        fs::rename(folder.join("next"), folder.join("tls")).unwrap();
    };
    let config = TLS_NODE_CONFIG
        .replace("@/ca/", "@/tls/")
        .replace("0s", "100ms")
        + "[api]\nbind = \"127.0.0.1:0\"\n[cluster]\nshards = 1\n";
    let node = ConfiguredNode::start(&config, |folder| {
        TestCa::create(folder);
        publish(folder, "ca");
    });
    let path = |name: &str| node.folder().join(name);
    fs::create_dir(path("new")).unwrap();
    TestCa::create(&path("new"));
    let server = format!("https://localhost:{}", node.listener_address("api").port());
    let is_trusted = |ca: &str| {
        let ca = path(ca).display().to_string();
        let response = umbel(&["ctl", "--server", &server, "--ca", &ca, "status"]);
        !response.error.contains("certificate")
    };

    fs::copy(path("new/ca/server.pem"), path("ca/server.pem")).unwrap();
    eventually("the certificate without its key is rejected", || {
        (reloads(&node, "failed") > 0.0).then_some(())
    });
    assert!(is_trusted("ca/ca.pem") && !is_trusted("new/ca/ca.pem"));

    publish(node.folder(), "new/ca");
    eventually("the files are loaded", || {
        (reloads(&node, "done") > 0.0).then_some(())
    });
    assert!(is_trusted("new/ca/ca.pem"));
}

/// F34: truncated, empty or missing files, a mismatched key and an invalid configuration.
#[test]
#[ignore = "system: needs Mosquitto"]
fn f34_invalid_files_are_logged_and_change_nothing() {
    let node = ConfiguredNode::start(TLS_NODE_CONFIG, |folder| {
        TestCa::create(folder).issue("lamp");
    });
    let ca_dir = node.folder().join("ca");
    let path = |name: &str| ca_dir.join(name);
    let config = node.folder().join("umbel.toml");
    let other = tempfile::tempdir().unwrap();
    TestCa::create(other.path());

    let half = |text: Vec<u8>| text[..text.len() / 2].to_vec();
    let foreign_key = fs::read(other.path().join("ca/server.key")).unwrap();
    let broken = [
        (
            path("server.pem"),
            Some(half(fs::read(path("server.pem")).unwrap())),
        ),
        (path("server.key"), Some(Vec::new())),
        (path("server.key"), Some(foreign_key)),
        (path("ca.pem"), None),
        (config.clone(), Some(half(fs::read(&config).unwrap()))),
        (config, Some(b"[tls]\nca = 7\n".to_vec())),
    ];

    for (file, content) in broken {
        let original = fs::read(&file).unwrap();
        match content {
            Some(content) => fs::write(&file, content).unwrap(),
            None => fs::remove_file(&file).unwrap(),
        }
        reload(&node, "failed");
        assert!(metric_value(&node, "umbel_tls_reload_failed") > 0.0);

        fs::write(&file, original).unwrap();
        let published = publish_as_device(&node, &ca_dir);
        assert_eq!(
            published.code,
            Some(0),
            "after {}: {}",
            file.display(),
            published.error
        );
        assert_eq!(call_data_plane(&node, &ca_dir).out, "404");
    }

    let log = node.log();
    let lines: Vec<_> = log
        .lines()
        .filter(|line| line.contains("not reloaded"))
        .collect();
    assert_eq!(lines.len(), 6, "{lines:?}");
    for name in ["server.pem", "server.key", "ca.pem", "umbel.toml"] {
        assert!(
            lines.iter().any(|line| line.contains(name)),
            "{name}: {lines:?}"
        );
    }

    reload(&node, "done");
    assert!(metric_value(&node, "umbel_tls_reload_failed") < 1.0);
}

fn copy(from: &Path, to: &Path) {
    fs::create_dir_all(to).unwrap();
    for entry in fs::read_dir(from).unwrap() {
        let entry = entry.unwrap();
        fs::copy(entry.path(), to.join(entry.file_name())).unwrap();
    }
}
