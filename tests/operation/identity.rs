//! Authentication and authorization on each kind of listener, tested with the Mosquitto clients.

use std::{fs, net::SocketAddr, path::Path, process::Command};

use umbel_tests::{ConfiguredNode, Outcome, TestCa, outcome, program};

const LISTENERS_CONFIG: &str = r#"
[tls]
ca = "@/ca/ca.pem"
certificate = "@/ca/server.pem"
key = "@/ca/server.key"

[[listener]]
name = "own"
kind = "tls"
bind = "127.0.0.1:0"
identity = "certificate"

[[listener]]
name = "fleet"
kind = "tls"
bind = "127.0.0.1:0"
identity = "shared-certificate"
certificates = ["cameras"]

[[listener]]
name = "apps"
kind = "tcp"
bind = "127.0.0.1:0"
identity = "password"

[[listener]]
name = "trusted"
kind = "tcp"
bind = "127.0.0.1:0"
identity = "client-id"

[[user]]
name = "console"
password_hash = "HASH"

[[user]]
name = "reader"
password_hash = "HASH"
policy = "@/reader.json"

[[user]]
name = "mute"
password_hash = "HASH"
policy = "@/mute.json"
"#;

const PASSWORD: &str = "correct-horse-canary";

const READER: &str = r#"{"Version":"2012-10-17","Statement":[
    {"Effect":"Allow","Action":"iot:Connect","Resource":"*"},
    {"Effect":"Allow","Action":"iot:Publish","Resource":"topic/rooms/*"},
    {"Effect":"Deny","Action":"iot:Publish","Resource":"topic/rooms/secret"}]}"#;

fn hash() -> String {
    let output = outcome(
        Command::new(program("umbel")).args(["user", "hash"]),
        PASSWORD,
    );
    assert_eq!(output.code, Some(0), "{}", output.error);
    assert!(output.out.starts_with("$argon2id$"), "{}", output.out);
    output.out.trim().to_owned()
}

fn start_with_all_listeners() -> (ConfiguredNode, String) {
    let hash = hash();
    let node = ConfiguredNode::start(&LISTENERS_CONFIG.replace("HASH", &hash), |folder| {
        let ca = TestCa::create(folder);
        for name in ["lamp", "cameras"] {
            ca.issue(name);
        }
        fs::write(folder.join("reader.json"), READER).unwrap();
        fs::write(
            folder.join("mute.json"),
            r#"{"Version":"2012-10-17","Statement":[]}"#,
        )
        .unwrap();
    });
    (node, hash)
}

/// Publishes with QoS 1 over MQTT 5, which reports rejections. Success is exit code 0 without a
/// warning.
fn publish(address: SocketAddr, client: &str, topic: &str, arguments: &[&str]) -> Outcome {
    let port = address.port().to_string();
    let mut command = Command::new("mosquitto_pub");
    command
        .args([
            "-V",
            "5",
            "-q",
            "1",
            "-m",
            "{}",
            "-h",
            "localhost",
            "-p",
            &port,
        ])
        .args(["-i", client, "-t", topic])
        .args(arguments);
    outcome(&mut command, "")
}

fn certificate(folder: &Path, name: &str) -> Vec<String> {
    let path = |name: &str| folder.join("ca").join(name).display().to_string();
    vec![
        "--cafile".to_owned(),
        path("ca.pem"),
        "--cert".to_owned(),
        path(&format!("{name}.pem")),
        "--key".to_owned(),
        path(&format!("{name}.key")),
    ]
}

fn strs(strings: &[String]) -> Vec<&str> {
    strings.iter().map(String::as_str).collect()
}

fn assert_allowed(output: &Outcome, description: &str) {
    let has_no_warning = !output.error.contains("arning") && !output.error.contains(" authori");
    assert!(
        output.code == Some(0) && has_no_warning,
        "{description} should be allowed: {output:?}"
    );
}

fn assert_denied(outcome: &Outcome, action: &str) {
    let is_denied = outcome.error.contains(" authori")
        || outcome.error.contains("denied")
        || outcome.error.contains("ad user");
    assert!(
        outcome.code != Some(0) || is_denied,
        "{action} should be refused: {outcome:?}"
    );
}

fn shadow(thing: &str) -> String {
    format!("$aws/things/{thing}/shadow/get")
}

#[test]
#[ignore = "system: needs Mosquitto"]
fn every_listener_accepts_only_authorized_clients() {
    let (node, hash) = start_with_all_listeners();
    own_certificates(&node);
    shared_certificates(&node);
    passwords(&node);
    let trusted = node.listener_address("trusted");
    assert_allowed(
        &publish(trusted, "kettle", &shadow("kettle"), &[]),
        "a claimed name",
    );
    assert_denied(
        &publish(trusted, "kettle", &shadow("lamp"), &[]),
        "another's shadow",
    );

    let log = node.log();
    assert!(
        !log.contains(PASSWORD) && !log.contains(&hash),
        "a secret is in the log"
    );
    assert!(!log.contains("$argon2"), "a hash is in the log");
}

fn own_certificates(node: &ConfiguredNode) {
    let listener = node.listener_address("own");
    let lamp = certificate(node.folder(), "lamp");
    let lamp = strs(&lamp);
    assert_allowed(
        &publish(listener, "lamp", &shadow("lamp"), &lamp),
        "its own shadow",
    );
    assert_denied(
        &publish(listener, "kettle", &shadow("kettle"), &lamp),
        "another's name",
    );
    assert_denied(
        &publish(listener, "lamp", &shadow("kettle"), &lamp),
        "another's shadow",
    );
    let response_topic = "$aws/things/lamp/shadow/get/accepted";
    assert_denied(
        &publish(listener, "lamp", response_topic, &lamp),
        "the service's answers",
    );
    assert_denied(
        &publish(listener, "lamp", &shadow("lamp"), &lamp[..2]),
        "no certificate",
    );
}

fn shared_certificates(node: &ConfiguredNode) {
    let fleet = node.listener_address("fleet");
    let cameras = certificate(node.folder(), "cameras");
    let cameras = strs(&cameras);
    for camera in ["camera-1", "camera-2"] {
        assert_allowed(
            &publish(fleet, camera, &shadow(camera), &cameras),
            "one of the fleet",
        );
    }
    assert_denied(
        &publish(fleet, "camera-1", &shadow("camera-2"), &cameras),
        "a sister's shadow",
    );
    let lamp = certificate(node.folder(), "lamp");
    assert_denied(
        &publish(fleet, "camera-1", &shadow("camera-1"), &strs(&lamp)),
        "a lone device's certificate",
    );
}

fn passwords(node: &ConfiguredNode) {
    let apps = node.listener_address("apps");
    let update = "$aws/things/lamp/shadow/update";
    for (user, password, topic, is_allowed) in [
        ("console", PASSWORD, update, true),
        ("console", "wrong", update, false),
        ("console", "", update, false),
        ("nobody", PASSWORD, update, false),
        ("reader", PASSWORD, "rooms/1", true),
        ("reader", PASSWORD, "rooms/secret", false),
        ("reader", PASSWORD, "cellar", false),
        ("mute", PASSWORD, "rooms/1", false),
    ] {
        let output = publish(apps, "app-1", topic, &["-u", user, "-P", password]);
        let assert_outcome = if is_allowed {
            assert_allowed
        } else {
            assert_denied
        };
        assert_outcome(&output, &format!("{user} with {password} on {topic}"));
    }
    assert_denied(&publish(apps, "app-1", update, &[]), "nobody with nothing");
}
