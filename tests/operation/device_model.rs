//! A device type describes its fields. Its states have latest values, history, search and alerts.

use serde_json::{Value, json};
use umbel_tests::{ClickHouseServer, Node, Session, eventually, umbel};

use crate::operation::alerts::{alert, define};

const JSON: [(&str, &str); 1] = [("content-type", "application/json")];

fn ctl(node: &Node, arguments: &[&str]) -> String {
    let server = format!("http://{}", node.endpoints.http);
    let outcome = umbel(&[&["ctl", "--server", &server], arguments].concat());
    assert_eq!(outcome.code, Some(0), "{outcome:?}");
    outcome.out
}

fn connect(node: &Node, id: &str) -> Session {
    let mut session = Session::new(id);
    assert_eq!(session.try_open(node.endpoints.mqtt), Some(0));
    session
}

fn register(node: &Node, id: &str, device: &Value) {
    let path = format!("/api/v1/devices/{id}");
    assert_eq!(
        node.http("PUT", &path, &JSON, device.to_string().as_bytes())
            .status,
        201
    );
}

fn report(session: &mut Session, id: &str, payload: &Value) {
    assert!(
        session.publish(
            &format!("umbel/devices/{id}/telemetry"),
            &payload.to_string()
        ) < 0x80
    );
}

fn find(node: &Node, parameter: &str) -> Vec<Value> {
    let page = node.get(&format!("/api/v1/devices?{parameter}"));
    page["items"]
        .as_array()
        .unwrap()
        .iter()
        .map(|device| device["id"].clone())
        .collect()
}

fn define_heat_pump(node: &Node) {
    let telemetry = json!({
        "flow": {"type": "number", "title": "Flow", "unit": "°C"},
        "fault": {"type": "string"},
        "on": {"type": "boolean"},
    });
    let spec =
        json!({"telemetry": {"properties": telemetry}, "view": {"states": ["fault"], "marks": []}});
    define(node, "types/heatpump", &spec);
    register(node, "pump", &json!({"type": "heatpump"}));
}

fn wait_for_faults(node: &Node, expected: &[&str]) {
    eventually(format_args!("the faults are {expected:?}"), || {
        let changes = node
            .http("GET", "/api/v1/devices/pump/states", &[], b"")
            .json();
        let faults = changes["items"]
            .as_array()?
            .iter()
            .filter(|change| change["name"] == "fault");
        faults
            .map(|change| change["value"].as_str().unwrap())
            .eq(expected.iter().copied())
            .then_some(())
    });
}

fn only_changes_enter_history_and_states_survive_a_restart(mut node: Node) {
    define_heat_pump(&node);
    let mut pump = connect(&node, "pump");
    eventually("the type's states are stored", || {
        report(
            &mut pump,
            "pump",
            &json!({"flow": 40, "fault": "OK", "on": true}),
        );
        node.get("/api/v1/devices/pump/metrics")
            .get("states")
            .map(drop)
    });
    for fault in ["OK", "E12", "E12", "E12"] {
        report(&mut pump, "pump", &json!({"fault": fault}));
    }
    wait_for_faults(&node, &["OK", "E12"]);
    let timeline = node.get("/api/v1/devices/pump/timeline?kind=event");
    assert_eq!(timeline["items"].as_array().unwrap().len(), 3, "{timeline}");

    let states = node.get("/api/v1/devices/pump")["states"].take();
    assert_eq!(
        [&states["fault"]["value"], &states["on"]["value"]],
        [&json!("E12"), &json!(true)]
    );
    assert_eq!(node.terminate(), Some(0));
    node.restart();
    eventually("the states are restored", || {
        let latest = node
            .http("GET", "/api/v1/devices/pump/metrics", &[], b"")
            .json();
        (latest["states"] == states).then_some(())
    });
    let rule = json!({"type": "state", "state": "fault", "is_not": ["OK", null], "every": "1s"});
    define(&node, "alert-rules/fault", &rule);
    alert(&node, "fault", "firing");

    let mut pump = connect(&node, "pump");
    for fault in ["E12", "OK"] {
        report(&mut pump, "pump", &json!({"fault": fault}));
    }
    wait_for_faults(&node, &["OK", "E12", "OK"]);
    assert!(ctl(&node, &["device", "states", "pump"]).contains("E12"));
}

#[test]
fn the_embedded_history_stores_the_changes_of_states() {
    only_changes_enter_history_and_states_survive_a_restart(Node::start());
}

#[test]
#[ignore = "system: needs chdb"]
fn clickhouse_stores_the_changes_of_states() {
    let server = ClickHouseServer::start();
    only_changes_enter_history_and_states_survive_a_restart(server.start_node(&[]));
}

#[test]
fn a_declared_fault_is_found_and_alerts_and_an_undeclared_one_is_shown_as_unstored() {
    let node = Node::start();
    define_heat_pump(&node);
    register(&node, "lamp", &json!({"type": "lamp"}));
    let rule = json!({"type": "state", "state": "fault", "is_not": ["ok", null], "every": "1s"});
    define(&node, "alert-rules/fault", &rule);

    let mut lamp = connect(&node, "lamp");
    let mut pump = connect(&node, "pump");
    eventually("the pump has its fault", || {
        report(&mut pump, "pump", &json!({"fault": "E12"}));
        (find(&node, "q=states.fault:e12") == ["pump"]).then_some(())
    });
    let unstored = json!([{"name": "fault", "kind": "text", "type": "lamp"}]);
    eventually("the lamp's fault is sampled", || {
        report(&mut lamp, "lamp", &json!({"watts": 7, "fault": "E12"}));
        let statuses = node.get("/api/v1/stream-status");
        let mut streams = statuses["items"].as_array()?.iter();
        streams
            .any(|stream| stream["unstored_fields"] == unstored)
            .then_some(())
    });
    assert_eq!(node.get("/api/v1/devices/lamp/metrics").get("states"), None);

    let firing = alert(&node, "fault", "firing");
    assert_eq!(firing["examples"], json!(["pump"]));
    assert!(
        ctl(
            &node,
            &["device", "list", firing["query"].as_str().unwrap()]
        )
        .contains("pump")
    );
    report(&mut pump, "pump", &json!({"fault": null}));
    assert_eq!(
        alert(&node, "fault", "resolved")["past_examples"],
        json!(["pump"])
    );
}

#[test]
fn a_device_shows_the_fields_of_its_type_and_is_found_by_its_attributes() {
    let node = Node::start();
    define_heat_pump(&node);
    let fields = node.get("/api/v1/devices/pump/fields");
    let flow = json!({"name": "flow", "source": "telemetry", "kind": "number", "label": "Flow", "unit": "°C", "settable": false});
    assert_eq!(fields["items"][1], flow);
    assert_eq!(fields["view"]["states"], json!(["fault"]));
    assert!(ctl(&node, &["device", "fields", "pump"]).contains("°C"));

    let attributes = json!({"Customer": "Anna Roth", "Serial": "WP24000731"});
    register(&node, "hp-3", &json!({"attributes": attributes}));
    for text in ["roth", "wp24", "00731"] {
        assert_eq!(find(&node, &format!("search={text}")), ["hp-3"], "{text}");
    }
}

#[test]
fn a_state_that_is_no_longer_declared_has_no_value_and_does_not_alert() {
    let node = Node::start();
    define_heat_pump(&node);
    register(&node, "retyped", &json!({"type": "heatpump"}));
    let rule = json!({"type": "state", "state": "fault", "is_not": ["OK"], "every": "1s"});
    define(&node, "alert-rules/fault", &rule);

    let mut session = connect(&node, "pump");
    eventually("both devices have their fault", || {
        for id in ["pump", "retyped"] {
            report(&mut session, id, &json!({"fault": "E12", "on": true}));
        }
        (find(&node, "q=states.fault:E12").len() == 2).then_some(())
    });
    alert(&node, "fault", "firing");

    ctl(&node, &["device", "edit", "retyped", "--type", "lamp"]);
    assert_eq!(find(&node, "q=states.fault:E12"), ["pump"]);
    assert_eq!(node.get("/api/v1/devices/retyped").get("states"), None);

    let telemetry = json!({"properties": {"on": {"type": "boolean"}}});
    define(&node, "types/heatpump", &json!({"telemetry": telemetry}));
    alert(&node, "fault", "resolved");
    assert!(find(&node, "q=states.fault:E12").is_empty());
    let states = node.get("/api/v1/devices/pump")["states"].take();
    assert!(states.as_object().unwrap().keys().eq(["on"]), "{states}");
}

#[test]
fn a_number_changes_a_declared_state_and_a_numeric_field_needs_a_metric_rule() {
    let node = Node::start();
    define_heat_pump(&node);
    let mut pump = connect(&node, "pump");
    let states = eventually("the numbers are stored as states", || {
        report(
            &mut pump,
            "pump",
            &json!({"flow": 40, "fault": 12, "on": 1}),
        );
        node.get("/api/v1/devices/pump").get("states").cloned()
    });
    assert_eq!(states["fault"]["value"], "12");
    assert_eq!(states["on"]["value"], true);

    let rule = json!({"type": "state", "state": "flow", "is_not": [0]});
    define(&node, "alert-rules/flow", &rule);
    let warning = eventually("the rule has a warning", || {
        let rule = node.get("/api/v1/alert-rules/flow");
        rule["warnings"][0].as_str().map(str::to_owned)
    });
    assert!(warning.contains("rule of the type `metric`"), "{warning}");
}
