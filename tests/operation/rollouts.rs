//! Commands, bulk edits, webhook gates and rollout permissions.

use std::{
    io::{BufRead as _, BufReader, Write as _},
    net::TcpListener,
    thread,
};

use serde_json::{Value, json};
use umbel_tests::{Events, Node, Session, TEST_TIMEOUT, eventually, umbel};

const JSON: (&str, &str) = ("content-type", "application/json");

fn ctl(node: &Node, arguments: &[&str], code: i32) -> String {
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

fn put(node: &Node, path: &str, body: &Value) {
    let response = node.http(
        "PUT",
        &format!("/api/v1/{path}"),
        &[JSON],
        body.to_string().as_bytes(),
    );
    assert!(response.status < 300, "{}", response.text());
}

fn connect(node: &Node, device: &str, filter: &str) -> Session {
    let mut session = Session::new(device);
    assert_eq!(session.try_open(node.endpoints.mqtt), Some(0));
    session.subscribe(filter, 1);
    session
}

#[test]
fn a_queued_command_survives_a_crash_and_is_idempotent_by_id() {
    let mut node = Node::start();
    assert!(ctl(&node, &["command", "door", "open"], 3).contains("no device `door`"));
    put(&node, "devices/door", &json!({}));

    let open = [
        "command",
        "door",
        "open",
        "--id",
        "visit-1",
        "--payload",
        r#"{"seconds":5}"#,
    ];
    assert!(ctl(&node, &open, 0).contains("queued"));
    assert!(
        ctl(&node, &["command", "door", "lock", "--id", "visit-1"], 3).contains("another command")
    );
    assert!(
        ctl(
            &node,
            &["command", "door", "ring", "--expires", "50ms", "--wait"],
            3
        )
        .contains("expired")
    );

    ctl(&node, &["command", "door", "lock", "--id", "a"], 0);
    ctl(&node, &["commands", "door", "--cancel", "a"], 0);
    node.kill();
    node.restart();

    let base = "$aws/commands/things/door/executions";
    let mut device = connect(&node, "door", &format!("{base}/+/request/json"));
    let request = device.message(TEST_TIMEOUT).unwrap();
    assert_eq!(request.topic, format!("{base}/visit-1/request/json"));
    assert_eq!(request.payload, r#"{"seconds":5}"#);

    device.subscribe(&format!("{base}/+/response/+/json"), 1);
    let mut events = Events::open(node.endpoints.http, &[]);
    for suffix in ["accepted", "rejected"] {
        device.publish(
            &format!("{base}/visit-1/response/json"),
            r#"{"status":"SUCCEEDED","result":{"was":{"s":"shut"}}}"#,
        );
        let response = eventually("the server acknowledges the response", || {
            device
                .message(TEST_TIMEOUT)
                .filter(|message| message.topic != request.topic)
        });
        assert_eq!(
            response.topic,
            format!("{base}/visit-1/response/{suffix}/json")
        );
    }

    eventually("an event reports the success", || {
        events
            .next_for_device("door")
            .1
            .contains("succeeded")
            .then_some(())
    });
    assert!(ctl(&node, &[&open[..], &["--wait"]].concat(), 0).contains("shut"));
    assert_eq!(ctl(&node, &["commands", "door"], 0).lines().count(), 1 + 3);
}

#[test]
fn a_bulk_edit_is_previewed_and_its_rollback_keeps_later_edits() {
    let node = Node::start();
    for (id, site) in [("a", "hq"), ("b", "hq"), ("c", "lab")] {
        put(
            &node,
            &format!("devices/{id}"),
            &json!({"site": site, "tags": {"old": id}}),
        );
    }

    let site_and_tag = |id: &str| {
        let device = node.get(&format!("/api/v1/devices/{id}"));
        json!([device["site"], device["tags"]["old"]])
    };
    let edit = [
        "edit",
        "-q",
        "site:hq",
        r#"{"site":"annex","tags":{"old":null}}"#,
        "--id",
        "move",
    ];

    assert_eq!(
        ctl(&node, &[&edit[..], &["--dry-run"]].concat(), 0),
        "it would reach 2 devices\n"
    );
    assert_eq!(site_and_tag("a"), json!(["hq", "a"]));
    for _ in 0..2 {
        assert!(ctl(&node, &[&edit[..], &["--wait"]].concat(), 0).contains("2 succeeded"));
    }
    assert_eq!(
        [site_and_tag("a"), site_and_tag("c")],
        [json!(["annex", null]), json!(["lab", "c"])]
    );

    put(&node, "devices/b", &json!({"site": "attic"}));
    ctl(&node, &["rollout", "rollback", "move"], 0);
    let status = ctl(&node, &["rollout", "status", "move", "--wait"], 0);
    assert!(status.contains("was changed again"), "{status}");
    assert_eq!(
        [site_and_tag("a"), site_and_tag("b")],
        [json!(["hq", "a"]), json!(["attic", null])]
    );

    assert!(ctl(&node, &["edit", "-q", "site:hq", r#"{"colour":"red"}"#], 2).contains("colour"));
    assert!(
        ctl(&node, &["edit", "-q", "site:moon", r#"{"site":"hq"}"#], 3)
            .contains("no device matches")
    );
}

#[test]
fn a_gate_stays_closed_while_devices_are_offline_or_its_webhook_objects() {
    let node = Node::start();
    let delta = "$aws/things/lamp/shadow/update/delta";
    connect(&node, "lamp", delta).disconnect();

    let hook = TcpListener::bind("127.0.0.1:0").unwrap();
    let gate = json!({"offline": {"query": "id:lamp", "max": "10%"}, "webhook": format!("http://{}/", hook.local_addr().unwrap())});
    let hook_server = thread::spawn(move || {
        ["503 Service Unavailable", "200 OK"].map(|status| {
            let (stream, _) = hook.accept().unwrap();
            let mut request = Vec::new();
            BufReader::new(&stream)
                .read_until(b'}', &mut request)
                .unwrap();
            write!(&stream, "HTTP/1.1 {status}\r\ncontent-length: 0\r\n\r\n").unwrap();
            (String::from_utf8(request).unwrap(), stream)
        })
    });

    eventually("the lamp is offline", || {
        (node.get("/api/v1/devices/count?q=state:offline")["count"] == 1).then_some(())
    });
    let spec = json!({"targets": {"devices": ["lamp"]}, "action": {"shadow": {"desired": {"on": true}}}, "stages": [{"size": "100%", "gate": gate}]});
    put(&node, "rollouts/on", &json!({"spec": spec}));
    let status = |code| ctl(&node, &["rollout", "status", "on", "--wait"], code);
    assert!(status(3).contains("with `id:lamp` are offline"));

    let mut lamp = connect(&node, "lamp", delta);
    ctl(&node, &["rollout", "resume", "on"], 0);
    assert!(status(3).contains("the webhook failed: the server returned 503"));
    ctl(&node, &["rollout", "resume", "on"], 0);
    assert!(
        lamp.message(TEST_TIMEOUT)
            .unwrap()
            .payload
            .contains(r#""on":true"#)
    );
    lamp.publish(
        "$aws/things/lamp/shadow/update",
        r#"{"state":{"reported":{"on":true}}}"#,
    );
    assert!(status(0).contains("1 succeeded"));
    assert!(hook_server.join().unwrap()[1].0.contains(r#""waiting":1"#));

    ctl(&node, &["rollout", "rollback", "on"], 0);
    assert!(status(3).contains("`on` had no earlier value"));
    assert_eq!(
        node.get("/api/v1/devices/lamp/shadows/$classic")["desired"]["on"],
        Value::Null
    );
}

#[test]
fn a_device_scope_limits_rollouts_and_commands_and_both_are_audited() {
    let node = Node::start();
    let admin =
        std::fs::read_to_string(node.folder().join("data/state/local-admin-token")).unwrap();

    let request = |token: &str, method: &str, path: &str, body: &Value| {
        let bearer = format!("Bearer {}", token.trim());
        let body = if body.is_null() {
            String::new()
        } else {
            body.to_string()
        };
        node.http(
            method,
            &format!("/api/v1/{path}"),
            &[JSON, ("authorization", &bearer)],
            body.as_bytes(),
        )
    };

    request(
        &admin,
        "PUT",
        "users/anna",
        &json!({"spec": {"roles": ["operator"]}}),
    );
    let token = |name: &str, spec: Value| {
        let response = request(
            &admin,
            "PUT",
            &format!("tokens/{name}"),
            &json!({"spec": spec}),
        )
        .json();
        response["token"].as_str().expect("a token").to_owned()
    };
    let unscoped = token("whole", json!({"user": "anna"}));
    let scoped = token("part", json!({"user": "anna", "devices": "site:hq"}));

    put(&node, "devices/mine", &json!({"site": "hq"}));
    put(&node, "devices/other", &json!({"site": "lab"}));
    let mut body =
        json!({"spec": {"targets": {"query": "*"}, "action": {"command": {"name": "reboot"}}}});
    assert_eq!(request(&scoped, "PUT", "rollouts/r", &body).status, 403);
    assert_eq!(request(&unscoped, "PUT", "rollouts/r", &body).status, 201);
    body["spec"]["stages"] =
        json!([{"size": "100%", "gate": {"webhook": format!("http://{}/", node.endpoints.http)}}]);
    assert_eq!(
        request(&unscoped, "PUT", "rollouts/hook", &body).status,
        403
    );
    eventually("both are queued", || {
        (node.get("/api/v1/rollouts/r/status")["counts"]["queued"] == 2).then_some(())
    });

    let executions = request(&scoped, "GET", "rollouts/r/executions", &Value::Null).text();
    assert!(
        executions.contains("mine") && !executions.contains("other"),
        "{executions}"
    );
    assert_eq!(
        request(&scoped, "GET", "rollouts/r/status", &Value::Null)
            .json()
            .get("counts"),
        None
    );
    assert_eq!(
        request(&scoped, "GET", "devices/mine/executions", &Value::Null).json()["items"][0]["rollout"],
        "r"
    );

    let command = json!({"name": "unlock", "payload": {"pin": "secret"}});
    assert_eq!(
        request(&scoped, "POST", "devices/other/commands", &command).status,
        404
    );
    assert_eq!(
        request(&scoped, "POST", "devices/mine/commands", &command).status,
        201
    );
    assert_eq!(
        request(&scoped, "POST", "rollouts/r/abort", &json!({})).status,
        403
    );
    assert_eq!(
        request(&unscoped, "POST", "rollouts/r/abort", &json!({})).status,
        200
    );

    let log = eventually("the log has both", || {
        let log = request(&admin, "GET", "audit?device=mine", &Value::Null).text();
        let rollout_log = request(&admin, "GET", "audit?kind=rollout", &Value::Null).text();
        (log.contains("unlock") && rollout_log.contains("abort")).then_some(log)
    });
    assert!(!log.contains("secret"), "{log}");
}
