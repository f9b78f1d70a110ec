//! `devices.protect_shadows` guards the changes that can let another credential act as a device.

use serde_json::{Value, json};

use super::{
    fleet::{Fleet, Token, policy},
    grants::put_spec,
};

const SETTING: &str = "[devices]\nprotect_shadows = true\n";

fn delete(fleet: &Fleet, token: &Token, path: &str) -> u16 {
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
