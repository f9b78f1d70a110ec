//! `POST /api/v1/sinks/{name}/test`. The tests of Kafka and Postgres cover their types.

use serde_json::{Value, json};
use umbel_tests::{Node, Receiver};

use super::support::Api;

#[test]
fn a_paused_webhook_gets_one_signed_test_event() {
    let node = Node::start();
    let endpoint = Receiver::start(|_, before| Some((if before == 0 { 200 } else { 401 }, "")));
    let api = Api(node.endpoints.http);
    assert_eq!(
        api.send("POST", "sinks/hook/test", &Value::Null).status,
        404
    );
    let spec = json!({"type": "webhook", "url": endpoint.url("/hook"), "secret": "whsec_dGhlIGtleSBvZiB0aGUgdGVzdA==", "paused": true});
    api.put("sinks/hook", &spec);
    api.test("hook", true, "200");
    api.test("hook", false, "401");
    let received = endpoint.received("/hook");
    assert_eq!(received.len(), 2);
    assert_eq!(received[0].json()["type"], "umbel.test.v1");
    assert!(received[0].headers.contains_key("webhook-signature"));
}

#[test]
fn testing_a_bridge_does_not_disconnect_it() {
    let (node, remote) = (Node::start(), Node::start());
    let api = Api(node.endpoints.http);
    let spec = json!({"type": "mqtt", "url": format!("mqtt://{}", remote.endpoints.mqtt), "client_id": "hub", "out": [{"filter": "a"}]});
    api.put("sinks/hub", &spec);
    api.wait_for_delivered("hub", 0);
    let bridge = || remote.get("/api/v1/clients?prefix=hub-out")["items"][0].take();
    let before = bridge();
    assert_eq!(before["connected"], true);
    api.test("hub", true, "accepted the connection");
    assert_eq!(bridge(), before);
    api.patch(
        "hub",
        &json!({"url": format!("mqtts://{}", remote.endpoints.mqtts)}),
    );
    api.test("hub", false, "no connection");
}

#[test]
fn an_unsaved_sink_is_tested_and_saving_it_warns() {
    let node = Node::start();
    let endpoint = Receiver::start(|_, _| Some((200, "")));
    let api = Api(node.endpoints.http);
    let spec = json!({"type": "webhook", "url": endpoint.url("/hook"), "secret": "whsec_dGhlIGtleSBvZiB0aGUgdGVzdA=="});
    assert_eq!(api.send("POST", "sink-tests", &spec).json()["ok"], true);
    assert!(
        endpoint.received("/hook")[0]
            .headers
            .contains_key("webhook-signature")
    );
    assert_eq!(api.get("sinks")["items"], json!([]));
    let invalid = api.send(
        "POST",
        "sink-tests",
        &json!({"type": "webhook", "url": "x"}),
    );
    assert_eq!(invalid.json()["errors"][0]["pointer"], "#/spec/url");

    for path in ["sinks/hook?dry_run=true", "sinks/hook"] {
        let saved = api.send("PUT", path, &spec).json();
        assert!(
            saved["warnings"].to_string().contains("no input"),
            "{saved}"
        );
    }
    let stored = api.get("sinks/hook");
    assert!(stored["warnings"].is_array() && stored["status"]["warning"].is_string());
}

#[test]
fn an_unsaved_sink_uses_a_stored_secret_only_for_the_stored_endpoint() {
    let node = Node::start();
    let original = Receiver::start(|_, _| Some((200, "")));
    let other = Receiver::start(|_, _| Some((200, "")));
    let stored = json!({"type": "webhook", "url": original.url("/hook"), "secret": "whsec_dGhlIGtleSBvZiB0aGUgdGVzdA=="});
    // A request without a name tries this name first.
    let name = "unsaved-0";
    Api(node.endpoints.http).put(&format!("sinks/{name}"), &stored);
    let test = |body: Value| {
        let headers = [("content-type", "application/json")];
        node.http(
            "POST",
            "/api/v1/sink-tests",
            &headers,
            body.to_string().as_bytes(),
        )
    };

    for spec in [
        json!({"type": "webhook", "url": other.url("/hook")}),
        json!({"type": "webhook", "url": other.url("/hook"), "secret": "set"}),
    ] {
        let problem = test(json!({"name": name, "spec": spec})).text();
        assert!(
            problem.contains("never sent to a new destination"),
            "{problem}"
        );
    }
    assert!(other.received("/hook").is_empty());

    let unchanged = json!({"type": "webhook", "url": original.url("/hook")});
    test(json!({"name": name, "spec": unchanged}));
    test(json!({ "spec": unchanged }));
    let received = original.received("/hook");
    assert!(received[0].headers.contains_key("webhook-signature"));
    assert!(!received[1].headers.contains_key("webhook-signature"));
}
