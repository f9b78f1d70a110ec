//! The effect of group policies on open connections.

use std::{fs, process::Command};

use umbel_tests::{BackgroundProcess, eventually};

use super::enrolment::{publish, shell_ok, start_tls_node};

/// Groups come before their policy: `apply` has to find the order.
const GROUPS: &str = "
{kind: group, name: banned, spec: {policies: [nothing]}}
---
{kind: group, name: hall, spec: {}}
---
{kind: policy, name: nothing, spec: {Version: '2012-10-17', Statement: [{Effect: Deny, Action: 'iot:*', Resource: '*'}]}}
";

#[test]
#[ignore = "system: needs Mosquitto"]
fn a_connection_follows_the_groups_of_its_device_and_their_policies() {
    let node = start_tls_node();
    let patch = |path: &str, body: &str| {
        let json = [("content-type", "application/json")];
        let response = node.http("PATCH", &format!("/api/v1/{path}"), &json, body.as_bytes());
        assert_eq!(response.status, 200, "{}", response.text());
    };
    let wait_for_state = |state: &str| {
        eventually(format!("the lamp is {state}"), || {
            let lamp = node.http("GET", "/api/v1/devices/lamp", &[], b"").json();
            (lamp["state"] == state).then_some(())
        });
    };
    fs::write(node.folder().join("groups.yaml"), GROUPS).unwrap();
    shell_ok(
        &node,
        "umbel ctl apply -f groups.yaml; echo lamp | umbel ca issue --from - --out .",
    );
    let port = node.listener_address("mqtts").port();
    let line = format!(
        "-h localhost -p {port} --cafile ca/ca.pem --cert lamp.pem --key lamp.key -i lamp -t umbel/devices/lamp/#"
    );
    for (path, ban) in [
        ("devices/lamp", r#"{"groups":["banned"]}"#),
        ("groups/hall", r#"{"spec":{"parent":"banned"}}"#),
    ] {
        patch("devices/lamp", r#"{"groups":["hall"]}"#);
        let _lamp = BackgroundProcess::start(
            Command::new("mosquitto_sub")
                .current_dir(node.folder())
                .args(line.split(' ')),
        );
        wait_for_state("online");
        patch(path, ban);
        wait_for_state("offline");
        assert_ne!(publish(&node, "lamp", "lamp").code, Some(0), "{path}");
    }
}
