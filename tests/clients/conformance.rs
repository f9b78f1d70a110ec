//! The protocol of AWS `IoT` Core, rule by rule, with Paho and HTTPS, each script on a node of its own.

use umbel_tests::{Node, python};

fn run_conformance(script: &str) {
    run_conformance_on(&Node::start(), script);
}

fn run_conformance_on(node: &Node, script: &str) {
    let thing = "thing-a";
    let (certificate, key) = node.issue(thing);
    let output = python(
        script,
        &[
            "--mqtt",
            &node.endpoints.mqtt.to_string(),
            "--mqtts",
            &node.endpoints.mqtts.to_string(),
            "--ws",
            &node.endpoints.ws.to_string(),
            "--aws",
            &node.endpoints.aws.to_string(),
            "--ca",
            node.endpoints.ca.to_str().unwrap(),
            "--cert",
            certificate.to_str().unwrap(),
            "--key",
            key.to_str().unwrap(),
            "--thing",
            thing,
        ],
    );
    assert!(output.ends_with("ok\n"), "{output}");
}

#[test]
#[ignore = "system: needs Python packages"]
fn the_shadow_service_conforms_to_aws() {
    run_conformance("rows_shadow.py");
}

#[test]
#[ignore = "system: needs Python packages"]
fn the_data_plane_conforms_to_aws() {
    run_conformance("rows_rest.py");
}

#[test]
#[ignore = "system: needs Python packages"]
fn the_data_plane_conforms_to_aws_for_an_operator() {
    let folder = tempfile::tempdir().unwrap();
    let policy = folder.path().join("policy.json");
    let all = r#"{"Version": "2012-10-17", "Statement": [{"Effect": "Allow", "Action": "iot:*", "Resource": "*"}]}"#;
    std::fs::write(&policy, all).unwrap();
    let node = Node::with(&[("UMBEL__POLICY__DEVICE", policy.to_str().unwrap())]);
    run_conformance_on(&node, "rows_operator.py");
}

#[test]
#[ignore = "system: needs Python packages"]
fn events_and_broker_conform_to_aws() {
    run_conformance("rows_broker.py");
}

#[test]
#[ignore = "system: needs Python packages"]
fn a_certificate_grants_only_its_own_device_topics() {
    run_conformance("rows_access.py");
}
