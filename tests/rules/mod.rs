//! SQL rules on a running node.
#![expect(
    clippy::unwrap_used,
    clippy::indexing_slicing,
    reason = "a test fails by panicking"
)]

use serde_json::{Value, json};
use umbel_tests::{Node, Receiver, Session, TEST_TIMEOUT, eventually, umbel};

fn put(node: &Node, path: &str, spec: &Value) {
    let response = node.http(
        "PUT",
        &format!("/api/v1/{path}"),
        &[("Content-Type", "application/json")],
        json!({"spec": spec}).to_string().as_bytes(),
    );
    assert!(response.status < 300, "{}", response.text());
}

fn republish(topic: &str) -> Value {
    json!({"type": "republish", "topic": topic, "qos": 1})
}

fn client(node: &Node, id: &str, filter: &str) -> Session {
    let mut session = Session::new(id);
    assert_eq!(session.try_open(node.at.mqtt), Some(0));
    session.subscribe(filter, 1);
    session
}

fn next(session: &mut Session) -> (String, Value) {
    let message = session.message(TEST_TIMEOUT).unwrap();
    (
        message.topic,
        serde_json::from_str(&message.payload).unwrap(),
    )
}

fn status(node: &Node, rule: &str) -> Value {
    let all = node.get("/api/v1/rule-statuses");
    all["items"]
        .as_array()
        .unwrap()
        .iter()
        .find(|one| one["name"] == rule)
        .unwrap()
        .clone()
}

#[test]
fn results_reach_topics_and_sinks_and_survive_a_kill_once_acknowledged() {
    let (mut node, receiver) = (Node::start(), Receiver::start(|_, _| Some((200, ""))));
    let sink =
        |paused: bool| json!({"type": "webhook", "url": receiver.url("/hot"), "paused": paused});
    put(&node, "sinks/hook", &sink(true));
    let sql =
        "SELECT temp, clientid() AS client, sourceip() AS address FROM 'plant/+' WHERE temp > 30";
    put(
        &node,
        "rules/hot",
        &json!({"sql": sql, "actions": [republish("out/${topic(2)}"), {"type": "sink", "sink": "hook"}]}),
    );
    let mut oven = client(&node, "oven", "out/#");
    for (topic, temp) in [
        ("plant/a", 30),
        ("plant/b", 31),
        ("$aws/rules/hot/plant/c", 32),
    ] {
        assert_eq!(oven.publish(topic, &json!({"temp": temp}).to_string()), 0);
    }
    assert_eq!(
        next(&mut oven),
        (
            "out/b".to_owned(),
            json!({"temp": 31, "client": "oven", "address": "127.0.0.1"})
        )
    );
    assert_eq!(next(&mut oven).0, "out/c");
    let counts = status(&node, "hot");
    assert_eq!(
        [&counts["messages"], &counts["matches"], &counts["failures"]],
        [3, 2, 0]
    );
    assert_eq!(
        node.http("DELETE", "/api/v1/sinks/hook", &[], b"").status,
        409
    );

    node.kill();
    node.restart();
    put(&node, "sinks/hook", &sink(false));
    assert!(receiver.wait_for("/hot", 2)[1].body.contains("\"temp\":32"));

    let server = format!("http://{}", node.at.http);
    let test = |arguments: &[&str]| {
        umbel(
            &[
                &["ctl", "--server", &server, "rule", "test", "hot"],
                arguments,
            ]
            .concat(),
        )
    };
    assert_eq!(
        test(&["--topic", "plant/a", "--payload", "{}"]).code,
        Some(3)
    );
    let malformed = test(&["--topic", "plant/a", "--payload", r#"{"temp":40,}"#]);
    assert!(malformed.out.contains("is not JSON"), "{}", malformed.out);
    client(&node, "oven", "none").retain("plant/d", r#"{"temp":40}"#);
    let live = test(&["--live"]);
    assert!(
        live.out.contains("republish to out/d"),
        "{}{}",
        live.out,
        live.error
    );
}

#[test]
fn loops_end_and_reach_the_error_action() {
    let node = Node::start();
    for (name, to) in [("ping", "pong"), ("pong", "ping")] {
        put(
            &node,
            &format!("rules/{name}"),
            &json!({"sql": format!("SELECT * FROM '{name}'"), "actions": [republish(to)], "error_action": republish("errors")}),
        );
    }
    let mut lamp = client(&node, "lamp", "errors");
    assert_eq!(lamp.publish("ping", "1"), 0);
    let (_, error) = next(&mut lamp);
    assert_eq!(
        [
            &error["ruleName"],
            &error["failures"][0]["failedAction"],
            &error["base64OriginalPayload"]
        ],
        ["ping", "Loop", "MQ=="]
    );

    let sql = "SELECT version AS state.desired.seen FROM '$aws/things/+/shadow/update/accepted'";
    put(
        &node,
        "rules/echo",
        &json!({"sql": sql, "actions": [republish("$$aws/things/${topic(3)}/shadow/update")]}),
    );
    lamp.publish(
        "$aws/things/lamp/shadow/update",
        r#"{"state":{"reported":{"on":true}}}"#,
    );
    let stopped = eventually("the loop through the shadow ends", || {
        Some(status(&node, "echo")).filter(|status| status["failures"] == 1)
    });
    assert!(
        stopped["last_failure"].as_str().unwrap().contains("loop"),
        "{stopped}"
    );
}
