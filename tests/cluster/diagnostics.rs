//! The map and the live diagnostics cover the whole cluster from any node, within the caller's
//! permissions.

use std::{fs, io::BufRead as _};

use serde_json::{Value, json};
use umbel_testbed::http;
use umbel_tests::{Cluster, HttpResponse, Member, Session, TEST_TIMEOUT, eventually};

fn call_api(node: &Member, token: &str, request: &str, body: &Value) -> HttpResponse {
    let (method, path) = request.split_once(' ').unwrap();
    let bearer = format!("Bearer {token}");
    let headers = [
        ("authorization", bearer.as_str()),
        ("content-type", "application/json"),
    ];
    let body = if body.is_null() {
        String::new()
    } else {
        body.to_string()
    };
    node.http(
        method,
        &format!("/api/v1/{path}"),
        &headers,
        body.as_bytes(),
    )
    .unwrap()
}

fn admin_token(node: &Member) -> String {
    let me = node.get("/api/v1/me").unwrap();
    fs::read_to_string(me["key_file"].as_str().unwrap())
        .unwrap()
        .trim()
        .to_owned()
}

/// Retries a request with the local admin token until it succeeds.
fn admin_request(node: &Member, request: &str, body: &Value) -> HttpResponse {
    eventually(request, || {
        Some(call_api(node, &admin_token(node), request, body))
            .filter(|response| response.status < 300)
    })
}

/// A token of a user with this role, for these devices.
fn token(node: &Member, role: &str, devices: &str) -> String {
    let user =
        json!({ "name": role, "spec": { "password": "correct horse battery", "roles": [role] } });
    admin_request(node, "POST users", &user);
    let token = json!({ "name": role, "spec": { "user": role, "devices": devices } });
    admin_request(node, "POST tokens", &token).json()["token"]
        .as_str()
        .unwrap()
        .to_owned()
}

/// Decodes a map response: the number of devices without a position, and each cluster's counts and
/// ID.
fn clusters(bytes: &[u8]) -> (u32, Vec<([u32; 4], String)>) {
    let number =
        |bytes: &[u8], at: usize| u32::from_le_bytes(bytes[at..at + 4].try_into().unwrap());
    assert_eq!(
        (bytes[0], &bytes[2..4]),
        (1, &[0, 0][..]),
        "format, and nothing missing"
    );
    let (mut rest, mut all) = (&bytes[8..], Vec::new());
    while !rest.is_empty() {
        let (cluster, after) = rest.split_at(41 + usize::from(rest[40]));
        let id = String::from_utf8(cluster[41..].to_vec()).unwrap();
        all.push(([24, 28, 32, 36].map(|at| number(cluster, at)), id));
        rest = after;
    }
    (number(bytes, 4), all)
}

/// The messages of a filter, once it is subscribed to.
fn watch(node: &Member, token: &str, filter: &str) -> impl Iterator<Item = Value> + use<> {
    let path = format!("/api/v1/messages?filter={filter}");
    let bearer = format!("Bearer {token}");
    let stream = node.in_namespace(|| {
        http::stream(
            node.listener_address("http"),
            &path,
            &[("Authorization", &bearer)],
        )
    });
    let mut lines = stream.unwrap().lines().map(Result::unwrap);
    assert!(lines.any(|line| line == ": subscribed"));
    lines.filter_map(|line| serde_json::from_str(line.strip_prefix("data: ")?).ok())
}

#[test]
#[ignore = "slow"]
fn the_map_traces_and_the_test_client_span_the_cluster_and_enforce_permissions() {
    let mut cluster = Cluster::start();
    let node = cluster.node(0);
    admin_request(
        node,
        "PUT sites/hq",
        &json!({ "spec": { "gps": { "lat": 52.5, "lng": 13.4 } } }),
    );
    let crane = json!({ "site": "yard", "location": { "gps": { "lat": -33.9, "lng": 18.4 } } });
    admin_request(node, "PUT devices/crane", &crane);
    admin_request(node, "PUT devices/lost", &json!({ "site": "yard" }));

    let devices: Vec<_> = cluster
        .indices()
        .map(|n| cluster.name_owned_by(n, "door"))
        .collect();
    for device in &devices {
        admin_request(
            node,
            &format!("PUT devices/{device}"),
            &json!({ "site": "hq" }),
        );
    }

    let (operator, viewer) = (
        token(node, "operator", "site:hq"),
        token(node, "viewer", "*"),
    );
    the_map_has_all_owners(&cluster, &devices[0], &operator);
    the_test_client_enforces_permissions(&cluster, &devices[0], &operator, &viewer);
    a_trace_follows_its_device(&mut cluster, &devices[1], &operator, &viewer);
}

fn the_map_has_all_owners(cluster: &Cluster, device: &str, operator: &str) {
    let node = cluster.node(0);
    let _session = cluster.node(1).connect(Session::new(device));
    let (crane, hq) = (
        ([1, 0, 0, 0], "crane".to_owned()),
        ([2, 1, 0, 0], String::new()),
    );
    assert_eq!(
        clusters(&admin_request(node, "GET map", &Value::Null).body),
        (1, vec![crane, hq.clone()])
    );
    assert_eq!(
        clusters(&call_api(node, operator, "GET map", &Value::Null).body),
        (0, vec![hq])
    );

    let online = admin_request(
        node,
        "GET map?q=state:online&view=13,52,14,53&level=20",
        &Value::Null,
    );
    assert_eq!(
        clusters(&online.body).1,
        [([0, 1, 0, 0], device.to_owned())]
    );
    let in_polygon = node.get("/api/v1/devices/count?q=polygon:13,52,14,52,13.4,53");
    assert_eq!(in_polygon.unwrap()["count"], 3);
}

fn the_test_client_enforces_permissions(
    cluster: &Cluster,
    device: &str,
    operator: &str,
    viewer: &str,
) {
    let (node, other) = (cluster.node(0), cluster.node(2));
    let own_topic = format!("umbel/devices/{device}/note");
    let publish = |token: &str, topic: &str| {
        let message = json!({ "topic": topic, "payload": "héllo", "qos": 1, "retain": true });
        call_api(node, token, "POST messages", &message).status
    };
    let statuses = [
        publish(operator, &own_topic),
        publish(operator, "umbel/devices/crane/note"),
        publish(viewer, &own_topic),
        publish(&admin_token(node), "$aws/events/presence/connected/crane"),
        publish(&admin_token(node), "umbel/devices/crane/note"),
    ];
    assert_eq!(statuses, [204, 403, 403, 400, 204]);

    for (filter, status) in [
        ("%23", 403),
        ("umbel/devices/%2B/note", 403),
        ("$share/g/a", 400),
    ] {
        let refused = call_api(
            node,
            operator,
            &format!("GET messages?filter={filter}"),
            &Value::Null,
        );
        assert_eq!(refused.status, status, "{filter}");
    }

    assert_eq!(
        call_api(node, operator, "GET retained", &Value::Null).status,
        403
    );
    let retained = admin_request(node, "GET retained", &Value::Null).json();
    assert_eq!(retained["items"].as_array().unwrap().len(), 2, "{retained}");

    let mut messages = watch(other, operator, &own_topic);
    let first_message = messages.next().unwrap();
    assert_eq!(
        (
            &first_message["payload"]["text"],
            &first_message["retained"]
        ),
        (&json!("héllo"), &json!(true))
    );
    admin_request(
        node,
        "POST messages",
        &json!({ "topic": own_topic, "payload_base64": "/wA=" }),
    );
    assert_eq!(messages.next().unwrap()["payload"]["base64"], "/wA=");

    admin_request(
        node,
        &format!("PATCH devices/{device}"),
        &json!({ "site": "yard" }),
    );
    assert_eq!(messages.next(), None, "the device left the token's scope");

    let mut sleeper = other.connect(Session::new("sleeper").durable(600));
    sleeper.subscribe("news", 1);
    sleeper.disconnect();
    eventually("a queue grows", || {
        admin_request(node, "POST messages", &json!({ "topic": "news", "qos": 1 }));
        (node.get("/api/v1/slow-consumers")?["items"][0]["client"] == "sleeper").then_some(())
    });
    assert_eq!(
        call_api(node, operator, "GET slow-consumers", &Value::Null).json()["items"],
        json!([])
    );
}

fn a_trace_follows_its_device(cluster: &mut Cluster, device: &str, operator: &str, viewer: &str) {
    let path = format!("devices/{device}/trace");
    let start = |token| {
        call_api(
            cluster.node(0),
            token,
            &format!("POST {path}"),
            &json!({ "payloads": true }),
        )
        .status
    };
    assert_eq!([start(viewer), start(operator)], [403, 200]);

    let mut session = cluster.node(1).connect(Session::new(device));
    session.subscribe("echo", 0);
    session.publish("echo", "ping");
    session.message(TEST_TIMEOUT).unwrap();
    session.publish("$aws/certificates/create-from-csr/json", "a secret");
    session.publish("$SYS/forged", "");
    session.reset();

    let trace = eventually("the disconnect is recorded", || {
        let trace = cluster.node(2).get(&format!("/api/v1/{path}"))?;
        (trace["items"].as_array()?.last()?["event"] == "disconnected").then_some(trace)
    });
    let items = trace["items"].as_array().unwrap();
    let events: Vec<_> = items
        .iter()
        .map(|entry| entry["event"].as_str().unwrap())
        .collect();
    assert_eq!(
        events[..5],
        ["connect", "connected", "subscribe", "publish", "deliver"]
    );
    assert_eq!(
        (&items[4]["payload"]["text"], &items[4]["node"]),
        (&json!("ping"), &json!(cluster.id(1)))
    );
    assert!(
        items
            .iter()
            .any(|entry| entry["event"] == "refused" && entry["topic"] == "$SYS/forged")
    );
    assert!(!trace.to_string().contains("a secret"));

    // A restarted node learns of the trace when a client reads it.
    cluster.node_mut(2).kill();
    cluster.node_mut(2).start();
    cluster.wait_until_stable();
    let next_page = format!(
        "/api/v1/{path}?cursor={}",
        trace["cursor"].as_str().unwrap()
    );
    eventually("all nodes record", || {
        (cluster.node(0).get(&next_page)?["missing_nodes"] == json!([])).then_some(())
    });

    let _session = cluster.node(2).connect(Session::new(device));
    let next_page = cluster.node(0).get(&next_page).unwrap();
    assert_eq!(next_page["items"][0]["node"], cluster.id(2), "{next_page}");
    assert_eq!(
        admin_request(cluster.node(1), &format!("DELETE {path}"), &Value::Null).json()["running"],
        false
    );

    ctl_shows_a_trace_and_concurrent_traces_are_limited(cluster.node(0), device);
}

fn ctl_shows_a_trace_and_concurrent_traces_are_limited(node: &Member, device: &str) {
    let outcome = node.umbel(&["ctl", "--server", &node.server(), "trace", device, "--read"]);
    assert!(
        outcome
            .out
            .contains("deliver       echo  QoS 0, 4 bytes  ping"),
        "{}{}",
        outcome.out,
        outcome.error
    );

    let starts = (0..17).map(|n| {
        call_api(
            node,
            &admin_token(node),
            &format!("POST devices/new-{n}/trace"),
            &json!({}),
        )
        .status
    });
    assert_eq!(starts.skip(15).collect::<Vec<_>>(), [200, 409]);
}
