//! `devices.protect_shadows` guards the changes that can let another credential act as a device.

use serde_json::{Value, json};
use umbel_tests::eventually;

use super::{
    fleet::{Fleet, SECRET, Token, policy},
    grants::put_spec,
};

pub(super) const SETTING: &str = "[devices]\nprotect_shadows = true\n";

pub(super) fn delete(fleet: &Fleet, token: &Token, path: &str) -> u16 {
    fleet.request_as(token, "DELETE", path, &Value::Null).status
}

#[test]
fn deleting_a_device_in_service_needs_access_to_its_shadows() {
    let fleet = Fleet::start_with(SETTING);
    let clerk = fleet.token_for("clerk", &["devices", "certificates"]);
    let hq_clerk = fleet.token("hq-clerk", "clerk", Some("site:hq"));
    for device in ["hq-door", "f2-sensor-7"] {
        fleet.put_in_service(device);
    }

    assert_eq!(delete(&fleet, &clerk, "devices/hq-door"), 403);
    assert_eq!(delete(&fleet, &hq_clerk, "devices/hq-door"), 403);
    assert_eq!(delete(&fleet, &clerk, "controller-metadata/devices/7"), 403);
    let response = fleet.aws(&clerk, ("DELETE", "/things/hq-door"), &[], &json!({}));
    assert_eq!(response.status, 401, "{}", response.text());

    assert_eq!(delete(&fleet, &clerk, "devices/plant-door"), 204);
    assert_eq!(delete(&fleet, &fleet.hq_operator(), "devices/hq-door"), 204);
}

#[test]
fn only_the_setting_guards_the_groups_type_and_attributes_of_a_device_in_service() {
    for (sections, is_protected) in [("", false), (SETTING, true)] {
        let fleet = Fleet::start_with(sections);
        let clerk = fleet.token_for("clerk", &["devices", "rollouts"]);
        fleet.put_in_service("hq-door");
        fleet.admin_request("DELETE", "groups/banned", &Value::Null);
        let expected = |success| if is_protected { 403 } else { success };
        let patch = |path, edit| fleet.request_as(&clerk, "PATCH", path, edit).status;
        let draft = |name, edit| {
            let spec = json!({"draft": true, "targets": {"query": "*"}, "action": {"edit": edit}});
            put_spec(&fleet, &clerk, &format!("rollouts/{name}"), &spec)
        };

        let edits = [
            ("type", json!({"type": "camera"})),
            ("enrol", json!({"attributes": {"enrolment": "allowed"}})),
        ];
        for (name, edit) in &edits {
            assert_eq!(patch("devices/hq-door", edit), expected(200), "{edit}");
            assert_eq!(patch("devices/plant-door", edit), 200, "{edit}");
            assert_eq!(draft(*name, edit), expected(201), "{edit}");
        }
        let groups = json!({"groups": ["doors"]});
        assert_eq!(patch("devices/hq-door", &groups), expected(200));
        let tags = json!({"tags": {"floor": "2"}});
        assert_eq!(patch("devices/hq-door", &tags), 200);
        assert_eq!(draft("tags", &tags), 201);

        let rollout = json!({"targets": {"query": "id:hq-*"}, "action": {"edit": groups}});
        fleet.define("rollouts/join", &rollout);
        let rollback = fleet.request_as(&clerk, "POST", "rollouts/join/rollback", &json!({}));
        assert_eq!(rollback.status, expected(200));
        assert_eq!(delete(&fleet, &clerk, "devices/hq-door"), expected(204));
    }
}

#[test]
fn a_caller_without_access_to_shadows_does_not_trigger_a_protected_rollout() {
    let fleet = Fleet::start_with(SETTING);
    let clerk = fleet.token_for("clerk", &["devices", "rollouts"]);
    fleet.put_in_service("hq-door");
    let action = json!({"edit": {"attributes": {"enrolment": "allowed"}}});
    let spec = json!({"draft": true, "targets": {"query": "tags.rma:yes"}, "action": action});
    fleet.define("rollouts/rma", &spec);

    for (method, path, body, status) in [
        ("POST", "rollouts/rma/start", json!({}), 403),
        (
            "PATCH",
            "devices/hq-door",
            json!({"tags": {"rma": "yes"}}),
            403,
        ),
        (
            "PATCH",
            "devices/hq-door",
            json!({"tags": {"rma": "no"}}),
            200,
        ),
        ("POST", "rollouts/rma/abort", json!({}), 200),
        (
            "PATCH",
            "devices/hq-door",
            json!({"tags": {"rma": "yes"}}),
            200,
        ),
    ] {
        let response = fleet.request_as(&clerk, method, path, &body);
        assert_eq!(response.status, status, "{path} {body}");
    }
}

#[test]
fn controller_metadata_needs_the_permissions_of_a_change_of_attributes() {
    for (sections, status) in [("", 201), (SETTING, 403)] {
        let fleet = Fleet::start_with(sections);
        let clerk = fleet.token_for("clerk", &["devices"]);
        let row = json!({"serialnumber": "plant-door"});
        let put_row = || fleet.request_as(&clerk, "PUT", "controller-metadata/devices/9", &row);
        assert_eq!(put_row().status, status);

        let resource = "thing/${iot:Connection.Thing.Attributes[serialnumber]}";
        fleet.define("policies/by-serial", &policy("Allow", resource));
        assert_eq!(put_row().status, 403);
        let tables = json!({"devices": [{"deviceid": 9, "serialnumber": "hq-door"}]});
        let import = fleet.request_as(&clerk, "POST", "controller-metadata", &tables);
        assert_eq!(import.status, 403);
    }
}

#[test]
fn a_scoped_caller_does_not_trigger_a_rollout_that_moves_a_device_into_its_scope() {
    for (sections, status) in [("", 200), (SETTING, 403)] {
        let fleet = Fleet::start_with(sections);
        for (name, kind, devices) in [
            ("plant", "devices", "site:plant"),
            ("near", "shadows", "site:hq"),
        ] {
            let role = json!({"rights": [{"kinds": [kind], "verbs": ["*"]}], "devices": devices});
            fleet.define(&format!("roles/{name}"), &role);
        }
        fleet.define("users/technician", &json!({"roles": ["plant", "near"]}));
        let technician = fleet.create_token("technician", &json!({"user": "technician"}));
        for (name, query, edit) in [
            ("move", "tags.ready:yes", json!({"site": "hq"})),
            (
                "accept",
                "tags.tested:yes",
                json!({"tags": {"ready": "yes"}}),
            ),
            ("label", "tags.new:yes", json!({"tags": {"label": "print"}})),
        ] {
            let targets = json!({"query": query, "continuous": true});
            let spec = json!({"draft": true, "targets": targets, "action": {"edit": edit}});
            fleet.define(&format!("rollouts/{name}"), &spec);
        }

        for (tag, expected) in [("new", 200), ("tested", status), ("ready", status)] {
            let edit = json!({"tags": {tag: "yes"}});
            let response = fleet.request_as(&technician, "PATCH", "devices/plant-door", &edit);
            assert_eq!(response.status, expected, "{tag}: {}", response.text());
        }

        // The shadow of a deleted device stays under its ID.
        fleet.add_plant_device("plant-gate");
        fleet.admin_request("DELETE", "devices/plant-gate", &Value::Null);
        let record = json!({"site": "plant", "tags": {"ready": "yes"}});
        let created = fleet.request_as(&technician, "PUT", "devices/plant-gate", &record);
        assert_eq!(created.status == 403, status == 403, "{}", created.text());
    }
}

#[test]
fn a_protected_rollout_is_not_triggered_through_another_rollout_or_a_later_connect() {
    let fleet = Fleet::start_with(SETTING);
    let clerk = fleet.token_for("clerk", &["devices", "rollouts"]);
    fleet.put_in_service("hq-door");
    let action = json!({"edit": {"attributes": {"enrolment": "allowed"}}});
    let targets = json!({"query": "tags.rma:yes AND state:online", "continuous": true});
    fleet.define(
        "rollouts/rma",
        &json!({"targets": targets, "action": action}),
    );

    for (tag, rollout_status, edit_status) in [("rma", 403, 403), ("floor", 201, 200)] {
        let edit = json!({"tags": {tag: "yes"}});
        let spec = json!({"draft": true, "targets": {"query": "*"}, "action": {"edit": edit}});
        let path = format!("rollouts/tag-{tag}");
        assert_eq!(put_spec(&fleet, &clerk, &path, &spec), rollout_status);
        let response = fleet.request_as(&clerk, "PATCH", "devices/hq-door", &edit);
        assert_eq!(response.status, edit_status, "{tag}");
    }
}

#[test]
fn registering_a_device_does_not_trigger_a_protected_rollout() {
    let fleet = Fleet::start_with(SETTING);
    let clerk = fleet.token_for("clerk", &["devices"]);
    fleet.put_in_service("stray");
    let action = json!({"edit": {"attributes": {"enrolment": "allowed"}}});
    let targets = json!({"query": "listed:true NOT site:*", "continuous": true});
    let spec = json!({"targets": targets, "action": action});
    fleet.define("rollouts/adopt", &spec);

    let register = |path| fleet.request_as(&clerk, "PUT", path, &json!({})).status;
    assert_eq!(register("devices/stray"), 403);
    assert_eq!(register("devices/unused"), 201);
}

#[test]
fn registering_a_device_does_not_move_it_into_a_scope() {
    let fleet = Fleet::start_with(SETTING);
    let caller = clerk_with_shadows_of(&fleet, "listed:true");
    fleet.put_in_service("stray");

    let response = fleet.request_as(&caller, "PUT", "devices/stray", &json!({}));
    assert_eq!(response.status, 403, "{}", response.text());
}

#[test]
fn registering_a_deleted_id_does_not_move_its_shadows_into_a_scope() {
    let fleet = Fleet::start_with(SETTING);
    let caller = clerk_with_shadows_of(&fleet, "listed:true site:lab");
    let desired = json!({"desired": {"pin": 1}});
    fleet.admin_request("PATCH", "devices/hq-door/shadows/$classic", &desired);
    fleet.admin_request("DELETE", "devices/hq-door", &Value::Null);

    let register =
        |site| fleet.request_as(&caller, "PUT", "devices/hq-door", &json!({"site": site}));
    assert_eq!(register("lab").status, 403);
    assert_eq!(register("hq").status, 201);
}

/// Creates a caller that manages all devices, and the shadows in a scope.
fn clerk_with_shadows_of(fleet: &Fleet, scope: &str) -> Token {
    let rights = |kind| json!([{"kinds": [kind], "verbs": ["*"]}]);
    fleet.define("roles/clerk", &json!({"rights": rights("devices")}));
    let scoped = json!({"rights": rights("shadows"), "devices": scope});
    fleet.define("roles/scoped", &scoped);
    fleet.create_token(
        "clerk",
        &json!({"user": "admin", "roles": ["clerk", "scoped"]}),
    )
}

pub(super) fn heartbeat(fleet: &Fleet, token: &Token, device: &str) -> u16 {
    let path = format!("devices/{device}/heartbeat");
    fleet.request_as(token, "POST", &path, &json!({})).status
}

#[test]
fn a_heartbeat_for_another_device_does_not_trigger_a_protected_rollout() {
    for (sections, status) in [("", 200), (SETTING, 403)] {
        let fleet = Fleet::start_with(sections);
        let caller = clerk_with_shadows_of(&fleet, "site:lab");
        for (device, edit, status) in [
            ("retyped", json!({"type": "camera"}), status),
            ("moved", json!({"site": "lab"}), status),
            ("tagged", json!({"tags": {"seen": "yes"}}), 200),
        ] {
            fleet.put_in_service(device);
            let query = format!("id:{device} AND state:online");
            let targets = json!({"query": query, "continuous": true});
            let spec = json!({"targets": targets, "action": {"edit": edit}});
            fleet.define(&format!("rollouts/{device}"), &spec);

            assert_eq!(heartbeat(&fleet, &caller, device), status, "{device}");
            assert_eq!(heartbeat(&fleet, &fleet.admin, device), 200, "{device}");
            assert_eq!(heartbeat(&fleet, &caller, device), 200, "{device}");
        }
    }
}

#[test]
fn a_rollout_blocks_heartbeats_only_while_it_can_edit_the_device() {
    let fleet = Fleet::start_with(SETTING);
    let gateway = fleet.token_for("gateway", &["devices"]);
    let full: serde_json::Map<_, _> = (0..50).map(|n| (format!("a{n}"), json!("1"))).collect();
    fleet.admin_request(
        "PUT",
        "devices/full",
        &json!({"site": "hq", "attributes": full}),
    );
    let targets = json!({"query": "site:hq AND state:online", "continuous": true});
    let action = json!({"edit": {"attributes": {"adopted": "yes"}}});
    fleet.define(
        "rollouts/adopt",
        &json!({"targets": targets, "action": action}),
    );

    for (device, status) in [("hq-door", "succeeded"), ("full", "failed")] {
        let session = fleet.connect(device);
        eventually(format!("the execution has {status}"), || {
            let path = format!("devices/{device}/executions");
            (fleet.get(&fleet.admin, &path).json()["items"][0]["status"] == status).then_some(())
        });
        session.disconnect();
        eventually("the device is offline", || {
            let record = fleet.get(&fleet.admin, &format!("devices/{device}")).json();
            (record["state"] == "offline").then_some(())
        });
        assert_eq!(heartbeat(&fleet, &gateway, device), 200, "{device}");
    }

    // A new device with the same ID is a new target.
    fleet.admin_request("DELETE", "devices/hq-door", &Value::Null);
    fleet.put_in_service("hq-door");
    fleet.admin_request("PATCH", "devices/hq-door", &json!({"site": "hq"}));
    assert_eq!(heartbeat(&fleet, &gateway, "hq-door"), 403);
}

#[test]
fn a_heartbeat_for_another_device_does_not_move_it_into_a_scope() {
    let fleet = Fleet::start_with(SETTING);
    let caller = clerk_with_shadows_of(&fleet, "state:online site:hq");

    assert_eq!(heartbeat(&fleet, &caller, "hq-door"), 403);
    assert_eq!(heartbeat(&fleet, &caller, "plant-door"), 200);
}

#[test]
fn the_query_of_a_group_does_not_add_targets_to_a_protected_rollout() {
    let fleet = Fleet::start_with(SETTING);
    let clerk = fleet.token_for("clerk", &["groups"]);
    fleet.define("groups/returns", &json!({"query": "site:depot"}));
    let action = json!({"edit": {"attributes": {"enrolment": "allowed"}}});
    let targets = json!({"groups": ["returns"], "continuous": true});
    fleet.define(
        "rollouts/rma",
        &json!({"targets": targets, "action": action}),
    );

    let wider = json!({"query": "site:hq"});
    assert_eq!(put_spec(&fleet, &clerk, "groups/returns", &wider), 403);
    assert_eq!(put_spec(&fleet, &clerk, "groups/doors", &wider), 201);
}

#[test]
fn a_shadow_request_over_https_puts_its_own_device_in_service() {
    let fleet = Fleet::start_with(SETTING);
    let station = fleet.token_for("station", &["devices", "certificates"]);
    let desired = json!({"desired": {"pin": 1}});
    fleet.admin_request("PATCH", "devices/hq-door/shadows/$classic", &desired);
    let last_seen = || fleet.get(&station, "devices/hq-door").json()["last_seen"].clone();

    fleet.enroll(&station, "hq-door").unwrap();
    let certificate = fleet.enroll(&station, "hq-door").unwrap();
    assert_eq!(last_seen(), Value::Null);

    assert!(fleet.can_read_shadow(&certificate, "hq-door"));
    assert_ne!(last_seen(), Value::Null);
    assert_eq!(fleet.enroll(&station, "hq-door").unwrap_err(), 403);
    assert_eq!(delete(&fleet, &station, "devices/hq-door"), 403);
}

#[test]
fn a_stale_read_puts_its_own_device_in_service() {
    let fleet = Fleet::start();
    let shadow = "devices/hq-door/shadows/$classic";
    fleet.admin_request("PATCH", shadow, &json!({"desired": {"pin": 1}}));
    let certificate = fleet.enroll(&fleet.admin, "hq-door").unwrap();

    let stale = format!("{shadow}?consistency=stale");
    assert_eq!(fleet.get_with_certificate(&certificate, &stale), 200);
    assert_ne!(
        fleet.get(&fleet.admin, "devices/hq-door").json()["last_seen"],
        Value::Null
    );
}

fn start_with_indexed_pin(is_protected: bool) -> Fleet {
    let fleet = Fleet::start_with(&format!(
        "[devices]\nprotect_shadows = {is_protected}\nindexed_shadow_fields = [\"shadow.desired.pin\"]\n"
    ));
    let desired = json!({"desired": {"pin": "1234"}});
    fleet.admin_request("PATCH", "devices/hq-door/shadows/$classic", &desired);
    fleet
}

#[test]
fn a_search_of_shadow_fields_needs_permission_to_read_shadows() {
    for (is_protected, status, aws_status) in [(false, 200, 200), (true, 403, 401)] {
        let fleet = start_with_indexed_pin(is_protected);
        let clerk = fleet.token_for("clerk", &["devices"]);
        fleet.define("groups/has-pin", &json!({"query": "shadow.desired.pin:*"}));

        for (path, expected) in [
            ("devices?q=shadow.desired.pin:12*", status),
            ("devices?q=12*", status),
            ("devices/count?q=-shadow.desired.pin:1234", status),
            ("devices/counts?by=shadow.desired.pin", status),
            ("devices?q=*", 200),
            ("devices?q=id:hq-*", 200),
            ("devices?q=group:has-pin", 200),
            ("devices?search=door", 200),
        ] {
            assert_eq!(fleet.get(&clerk, path).status, expected, "{path}");
        }
        for (path, body) in [
            (
                "/indices/search",
                json!({"queryString": "shadow.desired.pin:1234"}),
            ),
            (
                "/indices/cardinality",
                json!({"queryString": "*", "aggregationField": "shadow.desired.pin"}),
            ),
        ] {
            let response = fleet.aws(&clerk, ("POST", path), &[], &body);
            assert_eq!(response.status, aws_status, "{path}");
        }
    }
}

#[test]
fn the_attribute_name_of_list_things_is_not_a_query() {
    let fleet = start_with_indexed_pin(true);
    let clerk = fleet.token_for("clerk", &["devices"]);
    let list = |name: &str, value: &str| {
        let path = format!("/things?attributeName={name}&attributeValue={value}&maxResults=1");
        fleet.aws(&clerk, ("GET", &path), &[], &json!({})).json()
    };

    let query = "a%3Ax%20OR%20shadow.desired.pin%3A%2A%20OR%20attributes.a";
    assert_eq!(list(query, "x"), json!({"things": []}));
    fleet.admin_request(
        "PATCH",
        "devices/plant-door",
        &json!({"attributes": {"a:b": "x"}}),
    );
    assert_eq!(list("a%3Ab", "x")["things"][0]["thingName"], "plant-door");
}

#[test]
fn a_search_of_shadow_fields_covers_only_the_readable_shadows() {
    let fleet = start_with_indexed_pin(true);
    for (name, kind, devices) in [
        ("all", "devices", None),
        ("near", "shadows", Some("site:hq")),
    ] {
        let role = json!({"rights": [{"kinds": [kind], "verbs": ["read"]}], "devices": devices});
        fleet.define(&format!("roles/{name}"), &role);
    }
    let spec = json!({"user": "admin", "roles": ["all", "near"]});
    let reader = fleet.create_token("reader", &spec);

    let count = |token, path| fleet.get(token, path).json()["count"].clone();
    let search = "devices/count?q=shadow.desired.pin:*";
    assert_eq!(count(&fleet.admin, search), 2);
    assert_eq!(count(&reader, search), 1);
    assert_eq!(count(&reader, "devices/count?q=*"), 2);
    let values = fleet
        .get(&reader, "devices/counts?by=shadow.desired.pin")
        .text();
    assert!(
        values.contains("1234") && !values.contains(SECRET),
        "{values}"
    );
}

#[test]
fn a_stored_query_on_shadow_fields_needs_permission_to_read_shadows() {
    for (is_protected, status) in [(false, 201), (true, 403)] {
        let fleet = start_with_indexed_pin(is_protected);
        let kinds = ["devices", "groups", "rollouts", "alert-rules", "tokens"];
        let clerk = fleet.token_for("clerk", &kinds);

        for (name, query, expected) in [
            ("pin", "shadow.desired.pin:12*", status),
            ("word", "12*", status),
            ("site", "site:hq", 201),
        ] {
            let edit = json!({"edit": {"tags": {"found": "yes"}}});
            for (kind, spec) in [
                ("groups", json!({"query": query})),
                (
                    "rollouts",
                    json!({"targets": {"query": query}, "action": edit}),
                ),
                ("alert-rules", json!({"type": "query", "match": query})),
            ] {
                let path = format!("{kind}/{name}");
                assert_eq!(put_spec(&fleet, &clerk, &path, &spec), expected, "{path}");
            }
        }
        let token = json!({"user": "admin", "roles": ["clerk"], "devices": "12*"});
        assert_eq!(put_spec(&fleet, &clerk, "tokens/word", &token), status);
        let by_pin = json!({"type": "offline", "by": "shadow.desired.pin"});
        assert_eq!(put_spec(&fleet, &clerk, "alert-rules/by", &by_pin), status);
    }
}
