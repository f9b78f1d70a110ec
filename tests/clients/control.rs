//! The control plane of AWS `IoT`, with unmodified boto3.

use umbel_tests::{Node, eventually, python, umbel};

/// Runs a script that signs with a token.
fn signed(node: &Node, script: &str) {
    signed_with(node, script, &[]);
}

/// Creates a token for AWS request signing and returns its secret.
fn token(node: &Node, name: &str, permission_args: &[&str]) -> String {
    let server = format!("http://{}", node.endpoints.http);
    let token = umbel(
        &[
            &["token", "--server", &server, "create", name, "--aws"],
            permission_args,
        ]
        .concat(),
    );
    assert_eq!(token.code, Some(0), "{token:?}");
    token.out.trim().to_owned()
}

fn signed_with(node: &Node, script: &str, extra_args: &[&str]) {
    let (certificate, key) = node.issue("door-9");
    let common_args = [
        "--host",
        "localhost",
        "--port",
        &node.endpoints.aws.port().to_string(),
        "--mqtt",
        &node.endpoints.mqtt.port().to_string(),
        "--ca",
        node.endpoints.ca.to_str().unwrap(),
        "--cert",
        certificate.to_str().unwrap(),
        "--key",
        key.to_str().unwrap(),
        "--mqtts",
        &node.endpoints.mqtts.port().to_string(),
        "--token",
        &token(node, "boto", &[]),
    ];
    let output = python(script, &[&common_args, extra_args].concat());
    assert!(output.ends_with("ok\n"), "{output}");
}

#[test]
#[ignore = "system: needs Python packages"]
fn boto3_manages_things_on_the_control_plane() {
    let node = Node::start();
    signed(&node, "boto_control.py");
    let server = format!("http://{}", node.endpoints.http);
    let log = umbel(&["ctl", "--server", &server, "audit"]);
    let is_audit_entry = |line: &str| line.contains("token:boto") && line.contains("lamp-1");
    assert!(log.out.lines().any(is_audit_entry), "{log:?}");
}

#[test]
#[ignore = "system: needs Python packages"]
fn boto3_manages_policies_on_the_control_plane() {
    signed(&Node::start(), "boto_policies.py");
}

#[test]
#[ignore = "system: needs Python packages"]
fn boto3_manages_certificates_on_the_control_plane() {
    signed(&Node::start(), "boto_certificates.py");
}

#[test]
#[ignore = "system: needs Python packages"]
fn boto3_searches_and_counts_things() {
    signed(&Node::start(), "boto_index.py");
}

#[test]
#[ignore = "system: needs Python packages"]
fn boto3_manages_groups_types_and_tags_on_the_control_plane() {
    let node = Node::start();
    signed(&node, "boto_groups.py");

    let server = format!("http://{}", node.endpoints.http);
    let log = umbel(&["ctl", "--server", &server, "audit"]);
    for words in [
        ["building", "group"],
        ["lamp-2", "device"],
        ["lamp", "type"],
    ] {
        let has_words = |line: &str| words.iter().all(|word| line.contains(word));
        assert!(log.out.lines().any(has_words), "{words:?}: {log:?}");
    }

    let devices = umbel(&[
        "ctl",
        "--server",
        &server,
        "devices",
        "-q",
        "group:building",
    ]);
    assert!(devices.out.contains("lamp-2") && !devices.out.contains("lamp-1"));
}

#[test]
#[ignore = "system: needs Python packages"]
fn boto3_manages_provisioning_templates_and_registers_things() {
    let node = Node::start();
    let server = format!("http://{}", node.endpoints.http);
    let created = umbel(&["ca", "create", "claims", "--bootstrap", "--server", &server]);
    assert_eq!(created.code, Some(0), "{created:?}");
    signed(&node, "boto_templates.py");
    let log = umbel(&["ctl", "--server", &server, "audit", "--all"]);
    for (verb, kind) in [
        ("create", "claim"),
        ("create", "template"),
        ("change", "template"),
    ] {
        let is_audit_entry = |line: &str| line.contains(verb) && line.contains(kind);
        assert!(
            log.out.lines().any(is_audit_entry),
            "{verb} {kind}: {log:?}"
        );
    }
}

#[test]
#[ignore = "system: needs Python packages"]
fn boto3_registers_a_ca_whose_devices_are_registered_on_connect() {
    signed(&Node::start(), "boto_authorities.py");
}

#[test]
#[ignore = "system: needs Python packages"]
fn boto3_switches_registry_events_on_with_the_keys_of_a_development_node() {
    let node = Node::start();
    let keys = node.folder().join("data/aws-credentials");
    eventually("the keys are written", || keys.exists().then_some(()));
    signed(&node, "boto_events.py");
}

/// Runs a script with additional restricted tokens, and checks that the audit log has lines with
/// these words.
fn audited(script: &str, expected: &[[&str; 3]]) {
    let node = Node::start();
    let viewer_token = token(&node, "viewer", &["--role", "viewer"]);
    let door_token = token(
        &node,
        "doors",
        &["--role", "operator", "--devices", "type:door"],
    );
    signed_with(
        &node,
        script,
        &["--viewer", &viewer_token, "--doors", &door_token],
    );

    let server = format!("http://{}", node.endpoints.http);
    let log = umbel(&["ctl", "--server", &server, "audit", "--all"]);
    for words in expected {
        let has_words = |line: &str| words.iter().all(|word| line.contains(word));
        assert!(log.out.lines().any(has_words), "{words:?}: {log:?}");
    }
}

#[test]
#[ignore = "system: needs Python packages"]
fn boto3_manages_jobs_and_works_on_them_as_a_device() {
    audited(
        "boto_jobs.py",
        &[
            ["create", "rollout", "firmware"],
            ["abort", "rollout", "patrol"],
            ["cancel", "execution", "patrol"],
            ["change", "execution", "firmware"],
        ],
    );
}

#[test]
#[ignore = "system: needs Python packages"]
fn boto3_manages_commands_and_sends_them() {
    audited(
        "boto_commands.py",
        &[
            ["create", "command", "dim"],
            ["delete", "command", "open"],
            ["create", "execution", "token:doors"],
        ],
    );
}
