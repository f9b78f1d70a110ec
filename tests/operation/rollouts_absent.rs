//! Rollouts to devices that are offline, replaced, or respond in unusual ways.

use serde_json::{Value, json};
use umbel_tests::{Node, Session, TEST_TIMEOUT, eventually, umbel};

const JSON: (&str, &str) = ("content-type", "application/json");

pub(super) fn ctl(node: &Node, arguments: &[&str], code: i32) -> String {
    let output = umbel(
        &[
            &["ctl", "--server", &node.endpoints.http.to_string()],
            arguments,
        ]
        .concat(),
    );
    assert_eq!(output.code, Some(code), "{output:?}");
    output.out + &output.error
}

pub(super) fn put(node: &Node, path: &str, body: &Value) {
    let response = node.http(
        "PUT",
        &format!("/api/v1/{path}"),
        &[JSON],
        body.to_string().as_bytes(),
    );
    assert!(response.status < 300, "{}", response.text());
}

pub(super) fn start(node: &Node, name: &str, spec: &Value) {
    put(node, &format!("rollouts/{name}"), &json!({ "spec": spec }));
}

pub(super) fn connect(node: &Node, device: &str) -> Session {
    let mut session = Session::new(device);
    assert_eq!(session.try_open(node.endpoints.mqtt), Some(0));
    session
}

/// Connects a device, and waits until queries find it online. A CONNACK does not wait for that.
fn online(node: &Node, device: &str) -> Session {
    let session = connect(node, device);
    eventually(format!("{device} is online"), || {
        let page = node.get("/api/v1/devices?q=state:online");
        (page["items"][0]["id"] == device).then_some(())
    });
    session
}

/// Waits until the execution on a device has a status.
pub(super) fn wait_for_execution(node: &Node, rollout: &str, device: &str, status: &str) -> Value {
    eventually(format!("{rollout} is {status} on {device}"), || {
        let page = node.get(&format!("/api/v1/rollouts/{rollout}/executions"));
        let mut items = page["items"].as_array()?.iter();
        items
            .find(|execution| execution["device"] == device && execution["status"] == status)
            .cloned()
    })
}

fn shadow(node: &Node, device: &str, name: &str) -> Value {
    node.get(&format!("/api/v1/devices/{device}/shadows/{name}"))
}

/// Adds a schema that the current values violate, which must not block a return to them.
fn restrict(node: &Node, device: &str, shadow: &str, properties: &Value) {
    let spec = json!({"shadows": {shadow: {"desired": {"properties": properties}}}});
    put(node, "types/strict", &json!({ "spec": spec }));
    put(
        node,
        &format!("devices/{device}"),
        &json!({"type": "strict"}),
    );
}

#[test]
fn a_dry_run_warns_of_values_that_the_schema_of_a_target_rejects() {
    let node = Node::start();
    restrict(
        &node,
        "pump",
        "motor",
        &json!({"rpm": {"type": "number", "minimum": 1000}}),
    );
    put(&node, "devices/door", &json!({}));
    let warnings = |targets: Value, rpm: Value| {
        let action = json!({"shadow": {"name": "motor", "desired": {"rpm": rpm}}});
        let body = json!({"spec": {"targets": targets, "action": action}}).to_string();
        let response = node.http(
            "PUT",
            "/api/v1/rollouts/r?dry_run=true",
            &[JSON],
            body.as_bytes(),
        );
        assert_eq!(response.status, 201, "{}", response.text());
        response.json()["warnings"].to_string()
    };

    for targets in [json!({"query": "*"}), json!({"devices": ["pump"]})] {
        eventually("the warning", || {
            let text = warnings(targets.clone(), json!(900));
            text.contains("`strict` rejects `desired/rpm`")
                .then_some(())
        });
    }
    assert_eq!(warnings(json!({"query": "id:door"}), json!(900)), "null");
    for rpm in [json!(1000), Value::Null] {
        assert_eq!(warnings(json!({"query": "*"}), rpm), "null");
    }
}

#[test]
fn a_canceled_or_expired_change_is_withdrawn_from_an_absent_device() {
    let node = Node::start();
    let versions = json!({"v1.0": {"rpm": 900}, "v1.1": {"rpm": 9000}});
    put(
        &node,
        "configurations/pumps",
        &json!({"spec": {"active": "v1.0", "versions": versions}}),
    );
    put(&node, "devices/pump", &json!({}));
    eventually("the pump has its first configuration", || {
        (shadow(&node, "pump", "config/versions")["items"][0]["desired"]["rpm"] == 900)
            .then_some(())
    });
    restrict(&node, "pump", "config", &json!({"rpm": {"minimum": 1000}}));
    let targets = json!({"devices": ["pump"]});
    let action = json!({"configuration": {"name": "pumps", "version": "v1.1"}});
    start(
        &node,
        "faster",
        &json!({"targets": targets, "action": action}),
    );
    let sent = wait_for_execution(&node, "faster", "pump", "sent");
    assert_eq!(sent["reason"], "the device has never connected");
    ctl(&node, &["rollout", "abort", "faster"], 0);
    wait_for_execution(&node, "faster", "pump", "canceled");
    assert_eq!(shadow(&node, "pump", "config")["desired"]["rpm"], 900);

    let action = json!({"shadow": {"name": "light", "desired": {"mode": "night"}}});
    start(
        &node,
        "night",
        &json!({"targets": targets, "action": action, "expires": "3s"}),
    );
    wait_for_execution(&node, "night", "pump", "expired");
    assert_eq!(
        shadow(&node, "pump", "light")["desired"]["mode"],
        Value::Null
    );
}

#[test]
fn a_persistent_session_does_not_deliver_a_canceled_change() {
    let node = Node::start();
    let resume = || {
        let mut session = Session::new("lamp").durable(3600);
        assert_eq!(session.try_open(node.endpoints.mqtt), Some(0));
        session
    };
    let mut lamp = resume();
    lamp.subscribe("$aws/things/lamp/shadow/update/delta", 1);
    lamp.disconnect();
    eventually("the lamp is offline", || {
        (node.get("/api/v1/devices/lamp")["state"] == "offline").then_some(())
    });
    let set = |name: &str| {
        let action = json!({"shadow": {"desired": {name: true}}});
        start(
            &node,
            name,
            &json!({"targets": {"devices": ["lamp"]}, "action": action}),
        );
        wait_for_execution(&node, name, "lamp", "sent");
    };
    set("withdrawn");
    ctl(&node, &["rollout", "abort", "withdrawn"], 0);
    wait_for_execution(&node, "withdrawn", "lamp", "canceled");
    set("kept");
    let delta = resume().message(TEST_TIMEOUT).unwrap().payload;
    assert!(
        delta.contains("kept") && !delta.contains("withdrawn"),
        "{delta}"
    );
}

#[test]
fn a_rollback_restores_the_reported_value_of_a_device_that_clears_desired() {
    let node = Node::start();
    let mut lamp = online(&node, "lamp");
    let mut report = |state: &str| {
        lamp.publish(
            "$aws/things/lamp/shadow/update",
            &format!(r#"{{"state":{state}}}"#),
        )
    };
    report(r#"{"reported":{"hours":[6]}}"#);
    eventually("the shadow exists", || {
        (node
            .http("GET", "/api/v1/devices/lamp/shadows/$classic", &[], b"")
            .status
            == 200)
            .then_some(())
    });
    start(
        &node,
        "late",
        &json!({"targets": {"query": "*"}, "action": {"shadow": {"desired": {"hours": [17, 21]}}}}),
    );
    wait_for_execution(&node, "late", "lamp", "in_progress");
    report(r#"{"desired":null,"reported":{"hours":[17.0,21.0]}}"#);
    wait_for_execution(&node, "late", "lamp", "succeeded");
    restrict(
        &node,
        "lamp",
        "$classic",
        &json!({"hours": {"minItems": 2}}),
    );
    ctl(&node, &["rollout", "rollback", "late"], 0);
    eventually("the old value is desired", || {
        (shadow(&node, "lamp", "$classic")["desired"]["hours"] == json!([6])).then_some(())
    });
    wait_for_execution(&node, "late", "lamp", "reverting");
    report(r#"{"reported":{"hours":[6]}}"#);
    wait_for_execution(&node, "late", "lamp", "reverted");

    let rollback = shadow(&node, "lamp", "$classic/versions")["items"][0].take();
    assert_eq!(
        rollback["author"],
        json!({"kind": "rollout", "name": "late"})
    );
    assert_eq!(rollback["warning"]["pointer"], "/hours");
}

#[test]
fn online_devices_are_the_canaries_and_absent_ones_can_be_skipped() {
    let node = Node::start();
    for number in 0..12 {
        put(&node, &format!("devices/spare-{number}"), &json!({}));
    }
    let mut meter = online(&node, "meter");
    let stages = json!([{"size": 1}, {"size": "100%"}]);
    start(
        &node,
        "r",
        &json!({"targets": {"query": "*"}, "action": {"job": {"document": {"a": 1}}}, "stages": stages}),
    );
    wait_for_execution(&node, "r", "meter", "queued");
    meter.publish(
        "$aws/things/meter/jobs/r/update",
        r#"{"status":"SUCCEEDED"}"#,
    );
    eventually("all spares are released", || {
        (node.get("/api/v1/rollouts/r/status")["counts"]["queued"] == 12).then_some(())
    });
    assert!(ctl(&node, &["rollout", "status", "r"], 0).contains("never connected"));
    ctl(&node, &["rollout", "resume", "r", "--skip-absent"], 0);
    assert!(ctl(&node, &["rollout", "status", "r", "--wait"], 0).contains("12 canceled"));
}

#[test]
fn a_sleeping_device_is_the_canary_before_stock_and_a_stalled_rollout_alerts() {
    let node = Node::start();
    let rule = json!({"spec": {"type": "rollout", "stalled_after": "1s"}});
    put(&node, "alert-rules/rollouts-stopped", &rule);
    for number in 0..24 {
        put(&node, &format!("devices/spare-{number}"), &json!({}));
    }
    online(&node, "meter").disconnect();
    eventually("the meter is offline", || {
        (node.get("/api/v1/devices/meter")["state"] == "offline").then_some(())
    });

    let stages = json!([{"size": 1}, {"size": "100%"}]);
    start(
        &node,
        "r",
        &json!({"targets": {"query": "*"}, "action": {"job": {"document": {"a": 1}}}, "stages": stages}),
    );
    wait_for_execution(&node, "r", "meter", "queued");
    eventually("an alert names the stalled rollout", || {
        let alerts = node.get("/api/v1/alerts?rule=rollouts-stopped");
        alerts["items"].to_string().find("has made no progress")
    });
}

#[test]
fn a_rollout_that_waits_only_for_sleeping_devices_is_not_stalled() {
    let node = Node::start();
    let rule = json!({"spec": {"type": "rollout", "stalled_after": "1s", "every": "1s"}});
    put(&node, "alert-rules/rollouts-stopped", &rule);
    put(
        &node,
        "types/meter",
        &json!({"spec": {"sleeps_for": "30d"}}),
    );
    for (device, query) in [("meter", "id:meter"), ("door", "*")] {
        put(
            &node,
            &format!("devices/{device}"),
            &json!({"type": device}),
        );
        let targets = json!({"query": query, "continuous": true});
        let action = json!({"job": {"document": {"a": 1}}});
        start(
            &node,
            device,
            &json!({"targets": targets, "action": action}),
        );
        wait_for_execution(&node, device, device, "queued");
    }

    let alerts = eventually("an alert names the door's rollout", || {
        let alerts = node.get("/api/v1/alerts?rule=rollouts-stopped")["items"].to_string();
        alerts
            .contains("rollout door has made no progress")
            .then_some(alerts)
    });
    assert!(!alerts.contains("rollout meter"), "{alerts}");
}

#[test]
fn a_sleeping_type_counts_as_offline_only_after_its_sleep() {
    let node = Node::start();
    for (device, sleeps_for) in [("meter", "1d"), ("valve", "1s")] {
        put(
            &node,
            &format!("types/{device}"),
            &json!({"spec": {"sleeps_for": sleeps_for}}),
        );
        put(
            &node,
            &format!("devices/{device}"),
            &json!({"type": device}),
        );
    }
    for device in ["meter", "valve"] {
        connect(&node, device).disconnect();
        eventually(format!("{device} is offline"), || {
            (node.get(&format!("/api/v1/devices/{device}"))["state"] == "offline").then_some(())
        });
    }

    put(
        &node,
        "alert-rules/absent",
        &json!({"spec": {"type": "offline"}}),
    );
    eventually("only the valve counts as offline", || {
        let alerts = node.get("/api/v1/alerts?rule=absent");
        alerts["items"].to_string().find("1 of 2 devices")
    });
}

#[test]
fn a_new_device_with_an_old_id_is_a_new_target_and_no_target_is_no_success() {
    let node = Node::start();
    let job = json!({"job": {"document": {"a": 1}}});
    start(
        &node,
        "nobody",
        &json!({"targets": {"query": "site:hg"}, "action": job}),
    );
    assert!(
        ctl(&node, &["rollout", "status", "nobody", "--wait"], 3).contains("reached no device")
    );
    let status = node.get("/api/v1/rollouts/nobody/status");
    assert_eq!(
        [&status["state"], &status["outcome"]],
        ["done", "no_devices"]
    );
    start(
        &node,
        "setup",
        &json!({"targets": {"query": "*", "continuous": true}, "action": job}),
    );
    let mut old = connect(&node, "meter");
    wait_for_execution(&node, "setup", "meter", "queued");
    old.publish(
        "$aws/things/meter/jobs/setup/update",
        r#"{"status":"SUCCEEDED"}"#,
    );
    wait_for_execution(&node, "setup", "meter", "succeeded");
    ctl(&node, &["delete", "meter"], 0);
    put(&node, "devices/meter", &json!({}));
    wait_for_execution(&node, "setup", "meter", "queued");
}

#[test]
fn a_rollback_keeps_only_the_fields_that_were_changed_again() {
    let node = Node::start();
    let shadow = "/api/v1/devices/fan/shadows/$classic";
    assert_eq!(
        node.http("PUT", "/api/v1/devices/fan", &[JSON], b"{}")
            .status,
        201
    );
    let action =
        json!({"shadow": {"desired": {"rpm": 9000, "light": {"mode": "night", "level": 3}}}});
    start(
        &node,
        "r",
        &json!({"targets": {"devices": ["fan"]}, "action": action}),
    );
    wait_for_execution(&node, "r", "fan", "sent");
    let newer = json!({"desired": {"light": {"mode": "away"}}});
    assert_eq!(
        node.http("PATCH", shadow, &[JSON], newer.to_string().as_bytes())
            .status,
        200
    );
    ctl(&node, &["rollout", "rollback", "r"], 0);
    eventually("only the newer value is desired", || {
        (node.get(shadow)["desired"] == newer["desired"]).then_some(())
    });
    wait_for_execution(&node, "r", "fan", "reverted");
}
