//! A command to a rollout that edits records can move devices, as writing that rollout can.

use serde_json::{Value, json};

use super::fleet::{Fleet, Token};

fn control(fleet: &Fleet, token: &Token, path: &str) -> u16 {
    let path = format!("rollouts/{path}");
    fleet.request_as(token, "POST", &path, &json!({})).status
}

fn define_edit(fleet: &Fleet, name: &str, edit: &Value) {
    let spec = json!({"draft": true, "targets": {"query": "id:hq-*"}, "action": {"edit": edit}});
    fleet.define(&format!("rollouts/{name}"), &spec);
}

#[test]
fn a_scoped_caller_can_only_stop_a_rollout_that_edits_a_field_of_its_scope() {
    let fleet = Fleet::start();
    fleet.token_for("rolling", &["rollouts"]);
    let rights = json!([{"kinds": ["shadows"], "verbs": ["*"]}]);
    fleet.define("roles/hq", &json!({"rights": rights, "devices": "site:hq"}));
    let spec = json!({"user": "admin", "roles": ["rolling", "hq"]});
    let created = fleet.define("tokens/lead", &spec);
    let lead = Token {
        name: "lead".to_owned(),
        secret: created["token"].as_str().unwrap().to_owned(),
    };
    define_edit(&fleet, "move", &json!({"site": "plant"}));
    define_edit(&fleet, "label", &json!({"tags": {"floor": "2"}}));

    for (path, status) in [
        ("move/start", 403),
        ("move/abort", 200),
        ("move/rollback", 403),
        ("label/start", 200),
        ("label/rollback", 200),
    ] {
        assert_eq!(control(&fleet, &lead, path), status, "{path}");
    }
}

#[test]
fn rolling_devices_back_out_of_a_deny_group_needs_fleet_wide_access() {
    let fleet = Fleet::start();
    let approver = fleet.token_for("approver", &["rollouts"]);
    define_edit(&fleet, "ban", &json!({"groups": ["banned"]}));

    assert_eq!(control(&fleet, &approver, "ban/start"), 200);
    assert_eq!(control(&fleet, &approver, "ban/rollback"), 403);
    let operator = fleet.token("operator", "operator", None);
    assert_eq!(control(&fleet, &operator, "ban/rollback"), 200);
}
