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
    assert_eq!(session.try_open(node.endpoints.mqtt), Some(0));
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
    let statuses = node.get("/api/v1/rule-statuses");
    statuses["items"]
        .as_array()
        .unwrap()
        .iter()
        .find(|item| item["name"] == rule)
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

    let server = format!("http://{}", node.endpoints.http);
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
    assert_eq!(stopped["matches"], 9);

    // Each round has new topics and several responses, and the error action also feeds the loop.
    let snapshot = republish("$$aws/things/door/shadow/name/${newuuid()}/update");
    let sql = "SELECT state FROM '$aws/things/door/shadow/name/+/update/+'";
    put(
        &node,
        "rules/copy",
        &json!({"sql": sql, "actions": [snapshot, snapshot], "error_action": snapshot}),
    );
    lamp.publish("$aws/things/door/shadow/name/first/update", "{}");
    // The first request and 100 republished ones are rejected, which causes 101 runs. Each can start an
    // error action, whose rejection causes one more run.
    let mut before = Value::Null;
    let stopped = eventually("the branching loop ends", || {
        let now = status(&node, "copy");
        (std::mem::replace(&mut before, now.clone()) == now && now["failures"] != 0).then_some(now)
    });
    assert!(stopped["matches"].as_u64().unwrap() <= 202, "{stopped}");
}

#[test]
fn rules_on_shadows_lose_no_updates_and_reach_other_devices_only_if_allowed() {
    let node = Node::start();
    let mut spec = json!({
        "sql": "SELECT version AS state.reported.seen FROM '$aws/things/seat/shadow/update/accepted'",
        "actions": [republish("$$aws/things/${state.reported.room}/shadow/update")],
        "error_action": republish("errors"),
    });
    put(&node, "rules/summary", &spec);
    let mut seat = client(&node, "seat", "errors");
    seat.subscribe("$aws/things/hall/shadow/update/accepted", 0);
    let mut report = || {
        seat.publish(
            "$aws/things/seat/shadow/update",
            r#"{"state":{"reported":{"room":"hall"}}}"#,
        );
        next(&mut seat).1
    };
    assert!(report()["failures"].to_string().contains("any_device"));

    spec["any_device"] = true.into();
    put(&node, "rules/summary", &spec);
    for version in 2..120 {
        assert_eq!(report()["state"]["reported"]["seen"], version);
    }

    // Basic Ingest to a disabled rule reaches no subscriber.
    spec["disabled"] = true.into();
    put(&node, "rules/summary", &spec);
    assert_eq!(seat.subscribe("$aws/rules/#", 1), 1);
    for rule in ["summary", "unknown"] {
        assert_eq!(seat.publish(&format!("$aws/rules/{rule}/a"), "1"), 0);
    }
    assert_eq!(next(&mut seat).0, "$aws/rules/unknown/a");
}

#[test]
fn costly_messages_run_in_the_background_and_keep_their_order() {
    let node = Node::start();
    let sql = "SELECT version, regexp_matches(state.reported.text, 'a{200}!') AS found FROM '$aws/things/+/shadow/update/accepted'";
    put(
        &node,
        "rules/search",
        &json!({"sql": sql, "actions": [republish("out")]}),
    );
    let mut lamp = client(&node, "lamp", "out");
    // A shadow responds without waiting for rules, so the cheap message could overtake.
    for (client_id, length) in [("first", 4000), ("second", 1)] {
        let update = json!({"state": {"reported": {"text": "a".repeat(length) + "!"}}});
        client(&node, client_id, "none")
            .publish("$aws/things/lamp/shadow/update", &update.to_string());
    }
    assert_eq!(next(&mut lamp).1, json!({"version": 1, "found": true}));
    assert_eq!(next(&mut lamp).1, json!({"version": 2, "found": false}));
    assert_eq!(status(&node, "search")["messages"], 2);
    let metrics = node.http("GET", "/metrics", &[], b"");
    assert!(
        metrics
            .text()
            .contains("umbel_rule_costly_messages_total 1\n")
    );
}

#[test]
fn a_will_posts_its_connection_and_shadow_as_a_plain_body() {
    let node = Node::start();
    let receiver = Receiver::start(|_, _| Some((200, "")));
    put(
        &node,
        "sinks/hook",
        &json!({"type": "webhook", "url": receiver.url("/gone"), "format": "plain"}),
    );
    let sql = "SELECT get_thing_shadow(clientid(), '').state.reported.room, isUndefined(principal()) AS unknown, sourceip() AS address FROM 'gone'";
    let rule = json!({"sql": sql, "actions": [{"type": "sink", "sink": "hook"}]});
    put(&node, "rules/gone", &rule);

    let mut lamp = Session::new("lamp").with_will("gone", "{}");
    assert_eq!(lamp.try_open(node.endpoints.mqtt), Some(0));
    lamp.publish(
        "$aws/things/lamp/shadow/update",
        r#"{"state":{"reported":{"room":7}}}"#,
    );
    let _takeover = client(&node, "lamp", "none");

    let posts = receiver.wait_for("/gone", 1);
    assert_eq!(posts[0].headers["content-type"], "application/json");
    assert_eq!(
        posts[0].json(),
        json!({"room": 7, "unknown": false, "address": "127.0.0.1"})
    );

    let test = json!({"spec": rule, "topic": "gone", "client_id": "lamp"}).to_string();
    let response = node.http(
        "POST",
        "/api/v1/rule-tests",
        &[("Content-Type", "application/json")],
        test.as_bytes(),
    );
    assert_eq!(response.json()["result"], r#"{"room":7,"unknown":true}"#);
}
