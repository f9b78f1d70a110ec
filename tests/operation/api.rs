//! The API of a running node: filters, pagination and resuming an event stream.

use std::collections::BTreeSet;

use serde_json::{Value, json};
use umbel_tests::{Events, Node, RawMqtt};

fn register(node: &Node, id: &str, body: &Value) {
    let json = [("content-type", "application/json")];
    let response = node.http(
        "PUT",
        &format!("/api/v1/devices/{id}"),
        &json,
        body.to_string().as_bytes(),
    );
    assert_eq!(response.status, 201, "{id}: {}", response.text());
}

fn ids(page: &Value) -> Vec<String> {
    let items = page["items"].as_array().unwrap().iter();
    items
        .map(|item| item["id"].as_str().unwrap().to_owned())
        .collect()
}

#[test]
fn a_list_is_filtered_and_paged_without_gap_or_repetition() {
    let node = Node::start();
    for n in 0..25 {
        let site = if n % 5 == 0 { "north" } else { "south" };
        let body = json!({"type": "pump", "site": site, "tags": {"rack": (n % 2).to_string()}});
        register(&node, &format!("pump-{n:02}"), &body);
    }
    register(&node, "lamp", &json!({"type": "lamp"}));
    let _online = RawMqtt::connected(node.endpoints.mqtt, "pump-03", 60);

    let (mut path, mut listed_ids, mut pages) = (
        "/api/v1/devices?type=pump&limit=10".to_owned(),
        Vec::new(),
        0,
    );
    loop {
        let page = node.get(&path);
        listed_ids.extend(ids(&page));
        pages += 1;
        assert!(pages < 20, "the pages do not end");
        let Some(cursor) = page["next"].as_str() else {
            break;
        };
        path = format!("/api/v1/devices?type=pump&limit=10&cursor={cursor}");
    }
    assert_eq!(listed_ids.len(), 25);
    assert_eq!(
        listed_ids.iter().collect::<BTreeSet<_>>().len(),
        25,
        "an id came twice"
    );
    assert!(listed_ids.is_sorted());

    assert_eq!(ids(&node.get("/api/v1/devices?site=north")).len(), 5);
    assert_eq!(
        ids(&node.get("/api/v1/devices?site=south&tag=rack%3D1")).len(),
        10
    );
    assert_eq!(ids(&node.get("/api/v1/devices?state=online")), ["pump-03"]);
    assert_eq!(
        ids(&node.get("/api/v1/devices?state=never&type=lamp")),
        ["lamp"]
    );
    for bad in ["state=asleep", "limit=0", "cursor=rubbish", "colour=red"] {
        let response = node.http("GET", &format!("/api/v1/devices?{bad}"), &[], b"");
        assert_eq!(response.status, 400, "{bad}");
        assert!(
            response
                .header("content-type")
                .unwrap()
                .contains("problem+json"),
            "{bad}"
        );
    }
    assert_eq!(node.get("/api/v1/quarantine"), json!({"items": []}));
    let not_quarantined = node.http("DELETE", "/api/v1/quarantine/pump-03", &[], b"");
    assert_eq!(not_quarantined.status, 404, "{}", not_quarantined.text());
}

#[test]
fn an_event_stream_resumes_after_the_last_event_id() {
    let node = Node::start();
    let mut events = Events::open(node.endpoints.http, &[]);
    let _first = RawMqtt::connected(node.endpoints.mqtt, "door-1", 60);
    let (last, text) = events.next_for_device("door-1");
    assert!(text.contains("online"), "{text}");
    drop(events);
    let _second = RawMqtt::connected(node.endpoints.mqtt, "door-2", 60);
    let _third = RawMqtt::connected(node.endpoints.mqtt, "door-3", 60);
    let mut events = Events::open(node.endpoints.http, &[("last-event-id", &last)]);
    let (second, text) = events.next_for_device("door-");
    assert!(text.contains("door-2"), "{text}");
    let (third, text) = events.next_for_device("door-");
    assert!(text.contains("door-3"), "{text}");
    assert!(last < second && second < third);
}
