//! An operator can see which certificate a device uses, whether it is blocked, and why it cannot connect.

use serde_json::{Value, json};
use umbel_tests::{Https, Node, Session, eventually};

#[test]
fn a_certificate_is_recorded_at_its_first_connect_and_rejections_and_blocks_show_on_its_device() {
    let node = Node::start();
    let (admin, (pem, key)) = (Https::administrator(&node), node.issue("door"));
    admin.ok("PUT", "devices/other", &json!({}));
    let connect = |client: &str| {
        let mut session = Session::new(client).with_certificate(&node.endpoints.ca, &pem, &key);
        let code = session.try_open(node.endpoints.mqtts);
        if code == Some(0) {
            session.disconnect();
        }
        code == Some(0)
    };
    let wait_for_error = |text: &str| {
        eventually(text, || {
            let device = node.get("/api/v1/devices/door");
            device["last_error"]["message"]
                .as_str()?
                .contains(text)
                .then_some(())
        });
    };
    assert!(connect("door"));
    let recorded = eventually("the certificate is recorded", || {
        node.get("/api/v1/devices/door/certificates")["items"]
            .get(0)
            .cloned()
    });
    assert_eq!(
        (&recorded["status"], &recorded["origin"]),
        (&json!("active"), &json!("seen"))
    );
    assert!(recorded["not_after"].is_string() && recorded["issuer"].is_string());

    assert!(!connect("other"));
    wait_for_error("connect with this client id");
    assert_eq!(node.get("/api/v1/devices/other")["last_error"], Value::Null);

    let blocked = admin.ok(
        "POST",
        "devices/door/certificates/revoke",
        &json!({ "block": true }),
    );
    assert_eq!(blocked.json()["certificates"][0]["id"], recorded["id"]);
    assert!(!connect("door"));
    wait_for_error("revoked");
    let blocked_until = node.get("/api/v1/devices/door")["blocked_until"].clone();
    assert!(blocked_until.as_str() > recorded["not_after"].as_str());
    assert_eq!(
        node.get("/api/v1/devices")["items"][0]["blocked_until"],
        blocked_until
    );
    admin.ok("POST", "devices/door/certificates/readmit", &json!({}));
    assert_eq!(
        node.get("/api/v1/devices/door")["blocked_until"],
        Value::Null
    );
}
