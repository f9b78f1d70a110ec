//! The built-in alert after a certificate has expired.

use serde_json::json;
use umbel_tests::{Node, eventually};

use super::alerts::{alert, send};

const RULE: &str = "certificates-expiring";

#[test]
fn the_alert_fires_until_the_device_has_a_valid_certificate() {
    let node = Node::start();
    let frequent = json!({"spec": {"for": "0s", "every": "1s"}});
    send(&node, "PATCH", &format!("alert-rules/{RULE}"), &frequent);
    send(&node, "PUT", "devices/door-7", &json!({}));
    let issue = |validity: &str| {
        send(
            &node,
            "POST",
            "devices/door-7/certificates",
            &json!({ "valid_for": validity }),
        )
    };

    issue("2s");
    let firing = eventually("the alert reports the expiry", || {
        let firing = alert(&node, RULE, "firing");
        (firing["summary"] == "1 device has an expired certificate and no valid one")
            .then_some(firing)
    });
    assert_eq!(firing["query"], r#"id:("door-7")"#);

    issue("90d");
    alert(&node, RULE, "resolved");
}
