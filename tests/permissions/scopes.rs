//! A device scope also covers configurations, rollouts, jobs, cursors, metrics and published messages.

use base64::{Engine as _, engine::general_purpose::URL_SAFE_NO_PAD};
use serde_json::{Value, json};
use umbel_tests::{Receiver, eventually};

use super::fleet::{Fleet, SECRET, Token};

fn names(list: &Value) -> Vec<&str> {
    let items = list["items"].as_array().unwrap().iter();
    items.map(|item| item["name"].as_str().unwrap()).collect()
}

#[test]
fn configurations_and_rollouts_are_visible_if_they_apply_to_the_scope() {
    let fleet = Fleet::start();
    let hq = fleet.hq_operator();
    let one_device = fleet.token("door", "viewer", Some("id:hq-door"));
    for (name, site) in [("all", "*"), ("hq", "hq"), ("plant", "plant")] {
        let spec = json!({"site": site, "versions": {"v1.0": {"wifi": name}}});
        fleet.define(&format!("configurations/{name}"), &spec);
    }
    for (name, targets) in [
        ("both", json!({"devices": ["hq-door", "plant-door"]})),
        ("by-name", json!({"devices": ["plant-door"]})),
        ("by-query", json!({"query": "site:plant"})),
        ("doors", json!({"query": "id:*-door"})),
    ] {
        let spec = json!({"targets": targets, "action": {"job": {"document": {"do": name}}}});
        fleet.define(&format!("rollouts/{name}"), &spec);
    }
    for token in [&hq, &one_device] {
        assert_eq!(
            names(&fleet.get(token, "configurations").json()),
            ["all", "hq"]
        );
        let rollouts = fleet.get(token, "rollouts");
        assert_eq!(names(&rollouts.json()), ["both", "doors"]);
        assert!(
            !rollouts.text().contains("plant-door"),
            "{}",
            rollouts.text()
        );
    }
    assert_eq!(
        fleet.get(&hq, "rollout-status?ended=true").json()["count"],
        2
    );
    for path in [
        "configurations/plant",
        "configurations/plant/revisions",
        "rollouts/by-name",
        "rollouts/by-query/status",
        "rollouts/by-query/executions",
    ] {
        assert_eq!(fleet.get(&hq, path).status, 404, "{path}");
    }
    let aws = |path| fleet.aws(&hq, ("GET", path), &[], &json!({}));
    assert_eq!(aws("/jobs").json()["jobs"].as_array().unwrap().len(), 2);
    assert_eq!(aws("/jobs/by-name/job-document").status, 404);
    for (job, status) in [("both", 200), ("by-name", 404)] {
        let path = format!("/tags?resourceArn=arn%3Aaws%3Aiot%3Ar%3A0%3Ajob%2F{job}");
        let response = fleet.aws(&hq, ("GET", &path), &[], &json!({}));
        assert_eq!(response.status, status, "{job}");
    }
    let job = aws("/jobs/both").text();
    assert!(
        job.contains("hq-door") && !job.contains("plant-door"),
        "{job}"
    );
    for counts in ["/metrics", "stream-status", "cluster/configurations"] {
        assert_eq!(fleet.get(&hq, counts).status, 403, "{counts}");
        assert_eq!(fleet.get(&fleet.admin, counts).status, 200, "{counts}");
    }
    // A decoded frame shows the wiring of any controller.
    let frame = json!({"topic": "tele/f2-02005e1000a1/sensor-mode/J1/sensor-1", "payload": "{}"});
    for path in ["profiles/f2/test", "streams/f2-sensors/test"] {
        let status = |token: &Token| fleet.request_as(token, "POST", path, &frame).status;
        assert_eq!([status(&hq), status(&fleet.admin)], [403, 200], "{path}");
    }
}

#[test]
fn cursors_page_through_the_scope_without_naming_other_devices() {
    let fleet = Fleet::start();
    let hq = fleet.hq_operator();
    fleet.admin_request("PUT", "devices/z-door", &json!({"site": "hq"}));
    let _connected = ["hq-door", "plant-door", "plant-gate", "z-door"].map(|id| fleet.connect(id));
    let (mut listed_ids, mut path) = (Vec::new(), "clients?limit=1".to_owned());
    loop {
        let page = fleet.get(&hq, &path).json();
        listed_ids.extend(
            page["items"]
                .as_array()
                .unwrap()
                .iter()
                .map(|client| client["id"].clone()),
        );
        let Some(next) = page["next"].as_str() else {
            break;
        };
        let bytes = URL_SAFE_NO_PAD.decode(next).unwrap();
        assert!(!String::from_utf8_lossy(&bytes).contains("plant"));
        path = format!("clients?limit=1&cursor={next}");
    }
    assert_eq!(listed_ids, ["hq-door", "z-door"]);
}

#[test]
fn a_published_payload_reports_values_only_for_devices_in_the_scope() {
    let fleet = Fleet::start();
    let hq = fleet.hq_operator();
    fleet.admin_request("PUT", "devices/hq-sensor", &json!({"site": "hq"}));
    let stream = json!({"topics": ["umbel/devices/+/forwarded"], "device_pointer": "/id"});
    fleet.define("streams/gateways", &stream);
    let publish = |id: &str| {
        let payload = json!({"id": id, "celsius": 21}).to_string();
        let message = json!({"topic": "umbel/devices/hq-door/forwarded", "payload": payload});
        fleet.request_as(&hq, "POST", "messages", &message).status
    };
    let has_value = |id: &str| {
        fleet
            .get(&fleet.admin, &format!("devices/{id}/metrics"))
            .text()
            .contains("celsius")
    };
    eventually("the sensor at hq has its value", || {
        assert_eq!([publish("plant-door"), publish("hq-sensor")], [403, 204]);
        has_value("hq-sensor").then_some(())
    });
    assert!(!has_value("plant-door"));
}

#[test]
fn the_content_of_dead_letters_needs_permission_to_read_events() {
    let fleet = Fleet::start();
    let receiver = Receiver::start(|_, _| Some((400, "")));
    let sink = json!({"type": "webhook", "url": receiver.url("/erp"), "topics": ["readers/#"]});
    fleet.define("sinks/erp", &sink);
    let mut reader = fleet.connect("app/1");
    let letters = |token: &Token| fleet.get(token, "sinks/erp/dead-letters");
    eventually("the record is a dead letter", || {
        reader.publish("readers/1", SECRET);
        letters(&fleet.admin).text().contains(SECRET).then_some(())
    });
    let viewer = fleet.token("guest", "viewer", None);
    let seen = letters(&viewer).text();
    assert!(
        seen.contains("readers/1") && !seen.contains(SECRET),
        "{seen}"
    );
    assert_eq!(letters(&fleet.hq_operator()).status, 403);
}

#[test]
fn both_apis_need_the_delete_permission_for_jobs_and_commands() {
    let fleet = Fleet::start();
    let permissions = json!([{"kinds": ["*"], "verbs": ["read", "write"]}]);
    fleet.define("roles/writer", &json!({ "rights": permissions }));
    let (writer, empty) = (fleet.token("writer", "writer", None), json!({}));
    for (api, aws) in [("rollouts/x", "/jobs/x"), ("commands/x", "/commands/x")] {
        assert_eq!(fleet.request_as(&writer, "DELETE", api, &empty).status, 403);
        // The AWS control plane reports a missing permission as `UnauthorizedException`.
        assert_eq!(fleet.aws(&writer, ("DELETE", aws), &[], &empty).status, 401);
    }
}

#[test]
fn a_polygon_places_a_device_at_its_site() {
    const OUTSIDE: &str = "NOT polygon:13,52,13,53,14,53,14,52";
    let fleet = Fleet::start();
    fleet.admin_request("PUT", "devices/cam", &json!({"site": "depot"}));
    let read_devices = json!([{"kinds": ["devices"], "verbs": ["read"]}]);
    let write_sites = json!([{"kinds": ["sites"], "verbs": ["read", "write"]}]);
    fleet.define(
        "roles/outside",
        &json!({"rights": read_devices, "devices": OUTSIDE}),
    );
    fleet.define("roles/sites", &json!({"rights": write_sites}));
    let token = fleet.define(
        "tokens/outside",
        &json!({"user": "admin", "roles": ["outside", "sites"]}),
    );
    let outside = Token {
        name: "outside".to_owned(),
        secret: token["token"].as_str().unwrap().to_owned(),
    };
    assert_eq!(fleet.get(&outside, "devices/cam").status, 200);

    fleet.define("sites/depot", &json!({"gps": {"lat": 52.5, "lng": 13.4}}));
    eventually("the scope excludes the site", || {
        (fleet.get(&outside, "devices/cam").status == 404).then_some(())
    });

    let moved = fleet.request_as(&outside, "PUT", "sites/depot", &json!({"spec": {}}));
    assert!(
        moved.text().contains("could move devices"),
        "{}",
        moved.text()
    );
}

#[test]
fn a_certificate_outside_the_scope_is_neither_shown_nor_changed() {
    let fleet = Fleet::start();
    let hq = fleet.token("hq", "admin", Some("site:hq"));
    let id = fleet.enroll(&hq, "hq-door").unwrap().id;
    for (site, is_in_scope) in [("plant", false), ("hq", true)] {
        fleet.admin_request("PATCH", "devices/hq-door", &json!({"site": site}));
        for (method, suffix, body) in [
            ("GET", "", Value::Null),
            ("PUT", "/policies/own", Value::Null),
            ("POST", "/deactivate", json!({})),
        ] {
            let path = format!("certificates/{id}{suffix}");
            let status = fleet.request_as(&hq, method, &path, &body).status;
            assert_eq!(status, if is_in_scope { 200 } else { 404 }, "{path}");
        }
    }
}

#[test]
fn an_older_revision_outside_the_scope_is_hidden() {
    let fleet = Fleet::start();
    for device in ["plant-door", "hq-door"] {
        let action = json!({"job": {"document": {"do": "it"}}});
        let spec = json!({"draft": true, "targets": {"devices": [device]}, "action": action});
        fleet.define("rollouts/r", &spec);
    }
    for (token, count) in [(&fleet.admin, 2), (&fleet.hq_operator(), 1)] {
        let revisions = fleet.get(token, "rollouts/r/revisions").json();
        assert_eq!(names(&revisions).len(), count);
    }
}

#[test]
fn the_shadow_export_has_only_devices_in_the_scope() {
    let fleet = Fleet::start();
    let state = json!({"desired": {"open": true}});
    fleet.admin_request("PATCH", "devices/hq-door/shadows/$classic", &state);
    for (token, has_plant) in [(&fleet.admin, true), (&fleet.hq_operator(), false)] {
        let export = fleet.get(token, "shadows/export").text();
        assert!(export.contains("hq-door"), "{export}");
        assert_eq!(export.contains("plant-door"), has_plant, "{export}");
    }
}
