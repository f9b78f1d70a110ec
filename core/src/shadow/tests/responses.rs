//! Tests of shadow responses and published messages.

use super::*;

// Payload fields

#[test]
fn an_update_publishes_delta_documents_and_accepted_in_order() {
    let published = Thing::new().update(&json!({"state": {"desired": {"on": true}}}));
    assert_eq!(
        published.suffixes(),
        ["update/delta", "update/documents", "update/accepted"]
    );
}

#[test]
fn a_retry_returns_the_original_response_and_publishes_the_current_state() {
    let mut thing = Thing::new();
    let body = json!({"state": {"desired": {"a": 1}}, "clientToken": "t"}).to_string();
    let first = thing.outcome(Verb::Update, body.clone());
    let at = Timestamp::from_millis(thing.now * 1000 + 999);
    thing.now += 5;
    thing.update(&json!({"state": {"desired": {"b": 2}}}));
    let device = DeviceId::parse("thing-1").unwrap();
    let mut request = Request {
        shadow: ShadowKind::Classic,
        verb: Verb::Update,
        payload: body.into(),
        origin: Origin::Mqtt {
            client: ClientId::parse("someone").unwrap(),
        },
    };
    let limits = Limits::default();
    let retry = handle_retry(&device, &thing.shadow, &request, 1, at, &limits);
    assert_eq!((retry.next, &retry.reply), (None, &first.reply));
    let topics: Vec<_> = retry
        .messages
        .iter()
        .map(|message| &message.topic)
        .collect();
    assert!(topics[0].ends_with("/update/delta") && topics[2].ends_with("/update/accepted"));
    assert!(topics[1].ends_with("/update/documents"));
    let documents: Value = serde_json::from_slice(&retry.messages[1].payload).unwrap();
    assert_eq!(
        (&documents["previous"], &documents["current"]["version"]),
        (&Value::Null, &json!(2))
    );
    let delta: Value = serde_json::from_slice(&retry.messages[0].payload).unwrap();
    assert_eq!(
        (&delta["version"], &delta["state"]["b"]),
        (&json!(2), &json!(2))
    );

    let deleted = thing.outcome(Verb::Delete, "");
    request.verb = Verb::Delete;
    request.payload = Bytes::new();
    let at = Timestamp::from_millis(thing.now * 1000 + 999);
    let retry = handle_retry(&device, &thing.shadow, &request, 2, at, &limits);
    assert_eq!(retry.reply, deleted.reply);
}

#[test]
fn accepted_contains_only_the_request_state() {
    let mut thing = Thing::new();
    thing.update(&json!({"state": {"desired": {"a": 1, "b": {"c": 2}}, "reported": {"r": 1}}}));
    let request =
        json!({"state": {"desired": {"b": {"c": null}, "d": [1, {"e": 2}]}}, "clientToken": "x"});
    let published = thing.update(&request);
    let metadata = json!({"timestamp": 1000});
    let expected = json!({
        "state": {"desired": {"b": {"c": null}, "d": [1, {"e": 2}]}},
        "metadata": {"desired": {"b": {"c": metadata}, "d": [metadata, {"e": metadata}]}},
        "version": 2, "timestamp": 1000, "clientToken": "x",
    });
    assert_eq!(published.get("update/accepted"), &expected);
}

#[test]
fn a_null_state_clears_both_sections() {
    let mut thing = Thing::new();
    thing.update(&json!({"state": {"desired": {"a": 1}, "reported": {"a": 1}}}));
    let published = thing.update(&json!({"state": null}));
    let expected =
        json!({"state": null, "metadata": {"timestamp": 1000}, "version": 2, "timestamp": 1000});
    assert_eq!(published.get("update/accepted"), &expected);
    assert_eq!(thing.get()["state"], json!({}));
}

#[test]
fn a_null_section_is_dropped() {
    let mut thing = Thing::new();
    thing.update(&json!({"state": {"desired": {"a": 1}, "reported": {"a": 2}}}));
    let published = thing.update(&json!({"state": {"desired": null}}));
    let accepted = published.get("update/accepted");
    assert_eq!(accepted["state"], json!({"desired": null}));
    assert_eq!(
        accepted["metadata"],
        json!({"desired": {"timestamp": 1000}})
    );
    assert_eq!(thing.get()["state"], json!({"reported": {"a": 2}}));
}

#[test]
fn other_top_level_keys_are_ignored_and_not_stored() {
    let mut thing = Thing::new();
    let published = thing.update(&json!({"state": {"reported": {"a": 1}}, "extra": {"x": [null]}}));
    assert!(published.get("update/accepted").get("extra").is_none());
    assert!(thing.get().get("extra").is_none());
}

#[test]
fn get_shows_sections_and_delta_only_when_they_are_not_empty() {
    let mut thing = Thing::new();
    thing.update(&json!({"state": {"reported": {"a": 1}}}));
    thing.now = 2000;
    let metadata = json!({"timestamp": 1000});
    let expected = json!({
        "state": {"reported": {"a": 1}}, "metadata": {"reported": {"a": metadata}},
        "version": 1, "timestamp": 2000,
    });
    assert_eq!(thing.get(), expected);
    thing.update(&json!({"state": {"desired": {"a": 2}}}));
    let document = thing.get();
    assert_eq!(document["state"]["delta"], json!({"a": 2}));
    assert!(document["metadata"].get("delta").is_none());
}

#[test]
fn delta_is_flat_and_has_the_times_of_desired() {
    let mut thing = Thing::new();
    thing.update(&json!({"state": {"desired": {"a": 1, "n": {"x": 1, "y": 2}}}}));
    thing.now = 2000;
    let published =
        thing.update(&json!({"state": {"reported": {"n": {"x": 1}}}, "clientToken": "d"}));
    let metadata = json!({"timestamp": 1000});
    let expected = json!({
        "version": 2, "timestamp": 2000, "state": {"a": 1, "n": {"y": 2}},
        "metadata": {"a": metadata, "n": {"y": metadata}}, "clientToken": "d",
    });
    assert_eq!(published.get("update/delta"), &expected);
}

#[test]
fn documents_contains_previous_and_current_without_delta() {
    let mut thing = Thing::new();
    let first = thing.update(&json!({"state": {"desired": {"a": 1}}}));
    assert_eq!(first.get("update/documents")["previous"], Value::Null);
    thing.now = 2000;
    let published = thing.update(&json!({"state": {"desired": {"b": 2}}, "clientToken": "c"}));
    let (old, new) = (json!({"timestamp": 1000}), json!({"timestamp": 2000}));
    let expected = json!({
        "previous": {"state": {"desired": {"a": 1}}, "metadata": {"desired": {"a": old}}, "version": 1},
        "current": {
            "state": {"desired": {"a": 1, "b": 2}}, "metadata": {"desired": {"a": old, "b": new}},
            "version": 2,
        },
        "timestamp": 2000, "clientToken": "c",
    });
    assert_eq!(published.get("update/documents"), &expected);
}

// Request origin

#[test]
fn an_http_update_is_published_but_its_rejection_is_not() {
    let mut thing = Thing::new();
    thing.http = true;
    let published = thing.update(&json!({"state": {"desired": {"a": 1}}}));
    assert_eq!(
        published.suffixes(),
        ["update/delta", "update/documents", "update/accepted"]
    );
    let refused = thing.outcome(Verb::Update, "{}");
    assert!(refused.messages.is_empty());
    assert!(matches!(refused.reply, Reply::Rejected(rejection) if rejection.error.code == 400));
    assert!(thing.outcome(Verb::Get, "").messages.is_empty());
    assert_eq!(
        thing.request(Verb::Delete, "").suffixes(),
        ["delete/accepted"]
    );
    assert!(thing.outcome(Verb::Get, "").messages.is_empty());
}

#[test]
fn an_external_rejection_echoes_the_token_to_mqtt_clients_only() {
    let device = DeviceId::parse("thing-1").unwrap();
    let mut request = Request {
        shadow: ShadowKind::Classic,
        verb: Verb::Update,
        payload: Bytes::from_static(br#"{"state":{},"clientToken":"t"}"#),
        origin: Origin::Mqtt {
            client: ClientId::parse("c").unwrap(),
        },
    };
    let now = Timestamp::from_millis(5000);
    let busy = ShadowError::too_many_requests;
    let (_, message) = reject(&device, &request, busy(), now);
    let message = message.expect("an MQTT request should produce a message");
    assert_eq!(message.topic, "$aws/things/thing-1/shadow/update/rejected");
    let body: Value = serde_json::from_slice(&message.payload).unwrap();
    assert_eq!(
        (&body["code"], &body["clientToken"]),
        (&json!(429), &json!("t"))
    );
    request.origin = Origin::Http;
    let (reply, message) = reject(&device, &request, busy(), now);
    assert!(message.is_none() && matches!(reply, Reply::Rejected(_)));
}
