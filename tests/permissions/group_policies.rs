//! A shared certificate gets the group policies of each device that it connects as.

use serde_json::{Value, json};

use super::{
    fleet::{Fleet, policy},
    grants::put_spec,
};

/// Starts a fleet in which only `hq-door` has connected, and the shared certificate has no access to shadows.
fn start() -> Fleet {
    let fleet = Fleet::start();
    fleet.put_in_service("hq-door");
    restrict_shared_certificate(&fleet);
    fleet
}

pub(super) fn restrict_shared_certificate(fleet: &Fleet) {
    let shared = fleet.enroll(&fleet.admin, "cameras").unwrap();
    fleet.define(
        "policies/data",
        &policy("Allow", "topic/data/${iot:ClientId}"),
    );
    let attachment = format!("certificates/{}/policies/data", shared.id);
    fleet.admin_request("PUT", &attachment, &Value::Null);
}

#[test]
fn a_group_that_narrows_the_default_policy_needs_no_access_to_shadows() {
    let fleet = Fleet::start();
    let kinds = ["devices", "certificates", "groups", "rollouts"];
    let clerk = fleet.token_for("clerk", &kinds);
    let attached = json!({"policies": ["own"]});
    let join = |device: &str, group: &str| {
        let path = format!("devices/{device}");
        let edit = json!({"groups": [group]});
        fleet.request_as(&clerk, "PATCH", &path, &edit).status
    };
    for device in ["hq-door", "hq-gate", "hq-lamp"] {
        fleet.put_in_service(device);
    }

    assert_eq!(put_spec(&fleet, &clerk, "groups/doors", &attached), 201);
    assert_eq!(join("hq-door", "doors"), 200);
    assert_eq!(join("hq-door", "without-policy"), 403);
    assert_eq!(join("hq-gate", "gates"), 200);
    assert_eq!(put_spec(&fleet, &clerk, "groups/gates", &attached), 201);

    fleet.admin_request("DELETE", "groups/banned", &Value::Null);
    let action = json!({"edit": {"groups": ["doors"]}});
    let rollout = json!({"draft": true, "targets": {"query": "*"}, "action": action});
    assert_eq!(put_spec(&fleet, &clerk, "rollouts/join", &rollout), 201);

    restrict_shared_certificate(&fleet);
    assert_eq!(join("hq-lamp", "doors"), 403);
}

#[test]
fn editing_a_groups_policy_is_restricted_only_if_a_shared_certificate_gains_through_a_member() {
    let fleet = Fleet::start();
    fleet.put_in_service("hq-door");
    let clerk = fleet.token_for("clerk", &["policies"]);
    let own_data = policy("Allow", "topic/data/${iot:ClientId}");
    let own_shadow = policy("Allow", "topic/$aws/things/${iot:ClientId}/shadow/update");
    let own_logs = policy("Allow", "topic/logs/${iot:ClientId}");
    let connect = policy("Allow", "client/${iot:ClientId}");
    fleet.define("policies/yard", &own_data);
    fleet.define("groups/yard", &json!({"policies": ["yard"]}));
    fleet.define("groups/shed", &json!({"parent": "yard"}));
    fleet.define("groups/standard", &json!({"policies": ["device"]}));

    for (device, groups, document, status) in [
        ("plant-door", &["yard"][..], &own_shadow, 200),
        ("hq-door", &["yard", "standard"], &own_shadow, 200),
        ("hq-door", &["yard", "standard"], &own_logs, 403),
        ("hq-door", &["shed"], &own_shadow, 403),
        ("hq-door", &["shed"], &connect, 403),
    ] {
        fleet.define("policies/yard", &own_data);
        let path = format!("devices/{device}");
        fleet.admin_request("PATCH", &path, &json!({"groups": groups}));
        let actual = put_spec(&fleet, &clerk, "policies/yard", document);
        assert_eq!(actual, status, "{groups:?} {document}");
    }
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
    fleet.put_in_service("hq-lamp");
    let action = json!({"edit": {"groups": ["doors"]}});
    for (name, is_draft, targets, status) in [
        ("all", false, json!({"query": "*"}), 403),
        (
            "listed",
            false,
            json!({"devices": ["hq-lamp"], "query": "site:plant"}),
            403,
        ),
        ("draft", true, json!({"query": "site:plant"}), 403),
        (
            "continuous",
            false,
            json!({"query": "site:plant", "continuous": true}),
            403,
        ),
        ("equal", true, json!({"devices": ["hq-door"]}), 201),
        ("unused", false, json!({"query": "site:plant"}), 201),
    ] {
        let rollout = json!({"draft": is_draft, "targets": targets, "action": action});
        let path = format!("rollouts/{name}");
        assert_eq!(put_spec(&fleet, &clerk, &path, &rollout), status, "{name}");
    }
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
    let fleet = start();
    let clerk = fleet.token_for("clerk", &["groups", "certificates"]);
    let action = json!({"edit": {"groups": ["doors"]}});
    let rollout = json!({"draft": true, "targets": {"query": "*"}, "action": action});
    fleet.define("rollouts/join", &rollout);

    let attached = json!({"policies": ["own"]});
    for (path, status) in [("groups/doors", 403), ("groups/gates", 201)] {
        assert_eq!(put_spec(&fleet, &clerk, path, &attached), status, "{path}");
    }
}

#[test]
fn giving_the_placeholder_policy_a_statement_needs_fleet_wide_access() {
    let fleet = Fleet::start();
    let clerk = fleet.token_for("clerk", &["policies"]);
    let own = policy("Allow", "thing/${iot:Connection.Thing.ThingName}");
    let status = put_spec(&fleet, &clerk, "policies/aws:no-permissions", &own);
    assert_eq!(status, 403);
}

#[test]
fn a_certificate_that_is_known_only_by_its_id_counts_as_shared() {
    let fleet = Fleet::start();
    let clerk = fleet.token_for("clerk", &["certificates"]);
    let path = format!("certificates/{}", "ab".repeat(32));
    fleet.admin_request("POST", &format!("{path}/deactivate"), &json!({}));

    let attachment = format!("{path}/policies/own");
    let response = fleet.request_as(&clerk, "PUT", &attachment, &Value::Null);
    assert_eq!(response.status, 403);
}

#[test]
fn a_member_that_uses_only_https_is_in_service() {
    let fleet = start();
    let clerk = fleet.token_for("clerk", &["groups", "certificates"]);
    let certificate = fleet.enroll(&fleet.admin, "hq-gate").unwrap();
    fleet.admin_request(
        "PATCH",
        "devices/hq-gate/shadows/$classic",
        &json!({"desired": {"pin": 1}}),
    );
    fleet.admin_request("PATCH", "devices/hq-gate", &json!({"groups": ["gates"]}));
    assert!(fleet.can_read_shadow(&certificate, "hq-gate"));

    let attached = json!({"policies": ["own"]});
    assert_eq!(put_spec(&fleet, &clerk, "groups/gates", &attached), 403);
}
