//! A shared certificate gets the group policies of each device that it connects as.

use serde_json::{Value, json};
use umbel_tests::eventually;

use super::{fleet::Fleet, grants::put_spec};

/// Starts a fleet in which only `hq-door` has connected.
fn start() -> Fleet {
    let fleet = Fleet::start();
    fleet.connect("hq-door").disconnect();
    eventually("the connect is recorded", || {
        let device = fleet.get(&fleet.admin, "devices/hq-door").json();
        (device["state"] == "offline").then_some(())
    });
    fleet
}

#[test]
fn regrouping_a_device_in_service_needs_access_to_its_shadows() {
    let fleet = start();
    let clerk = fleet.token_for("clerk", &["devices", "certificates", "rollouts"]);
    let hq = fleet.hq_operator();
    for path in ["groups/doors", "groups/gates"] {
        fleet.define(path, &json!({"policies": ["own"]}));
    }

    for (token, device, group, status) in [
        (&clerk, "plant-door", "doors", 200),
        (&clerk, "hq-door", "doors", 403),
        (&hq, "hq-door", "doors", 200),
        (&clerk, "hq-door", "gates", 200),
        (&clerk, "hq-door", "without-policy", 403),
    ] {
        let path = format!("devices/{device}");
        let response = fleet.request_as(token, "PATCH", &path, &json!({"groups": [group]}));
        assert_eq!(response.status, status, "{device} {group}");
    }

    // Otherwise the rollout would be rejected because it can lift this Deny.
    fleet.admin_request("DELETE", "groups/banned", &Value::Null);
    let action = json!({"edit": {"groups": ["doors"]}});
    let rollout = json!({"draft": true, "targets": {"query": "*"}, "action": action});
    assert_eq!(put_spec(&fleet, &clerk, "rollouts/join", &rollout), 403);
}

#[test]
fn attaching_a_policy_to_a_group_needs_access_to_the_shadows_of_its_devices_in_service() {
    let fleet = start();
    let clerk = fleet.token_for("clerk", &["groups", "certificates"]);
    fleet.define("groups/building", &json!({}));
    fleet.define("groups/doors", &json!({"parent": "building"}));
    fleet.admin_request("PATCH", "devices/hq-door", &json!({"groups": ["doors"]}));
    fleet.admin_request("PATCH", "devices/plant-door", &json!({"groups": ["stock"]}));

    let attached = json!({"policies": ["own"]});
    for (path, spec, status) in [
        ("groups/stock", &attached, 201),
        ("groups/doors", &attached, 403),
        ("groups/building", &attached, 403),
        ("groups/doors", &json!({"parent": "stock"}), 403),
    ] {
        assert_eq!(put_spec(&fleet, &clerk, path, spec), status, "{path}");
    }

    fleet.define("groups/doors", &attached);
    assert_eq!(put_spec(&fleet, &clerk, "groups/doors", &attached), 200);
    let dynamic = json!({"query": "site:hq"});
    assert_eq!(put_spec(&fleet, &clerk, "groups/doors", &dynamic), 403);
    for (path, status) in [("groups/doors", 409), ("groups/doors?force=true", 403)] {
        let deleted = fleet.request_as(&clerk, "DELETE", path, &Value::Null);
        assert_eq!(deleted.status, status, "{path}");
    }
}

#[test]
fn an_unfinished_rollout_counts_as_members_of_its_groups() {
    let fleet = Fleet::start();
    let clerk = fleet.token_for("clerk", &["groups", "certificates"]);
    let action = json!({"edit": {"groups": ["doors"]}});
    let rollout = json!({"draft": true, "targets": {"query": "*"}, "action": action});
    fleet.define("rollouts/join", &rollout);

    let attached = json!({"policies": ["own"]});
    for (path, status) in [("groups/doors", 403), ("groups/gates", 201)] {
        assert_eq!(put_spec(&fleet, &clerk, path, &attached), status, "{path}");
    }
}
