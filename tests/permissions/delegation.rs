//! A scoped caller cannot widen its scope through another account.

use serde_json::{Value, json};

use super::{
    fleet::{Fleet, Token},
    grants::put_spec,
};

/// Returns the token of a user who manages accounts, devices and groups, and the shadows in `scope`.
fn team_lead(fleet: &Fleet, scope: &str) -> Token {
    for (name, kinds, devices) in [
        ("accounts", json!(["users", "roles", "tokens"]), None),
        ("registry", json!(["devices"]), None),
        ("grouping", json!(["groups"]), None),
        ("near", json!(["shadows"]), Some(scope)),
        ("copy", json!(["shadows"]), Some(scope)),
    ] {
        let role = json!({"rights": [{"kinds": kinds, "verbs": ["*"]}], "devices": devices});
        fleet.define(&format!("roles/{name}"), &role);
    }
    let roles = ["accounts", "registry", "grouping", "near"];
    fleet.define("users/lead", &json!({"roles": roles}));
    define_token(fleet, "lead", &json!({"user": "lead"}))
}

fn define_token(fleet: &Fleet, name: &str, spec: &Value) -> Token {
    let created = fleet.define(&format!("tokens/{name}"), spec);
    Token {
        name: name.to_owned(),
        secret: created["token"].as_str().unwrap().to_owned(),
    }
}

#[test]
fn a_new_account_that_moves_devices_needs_the_scope_of_its_creator() {
    let fleet = Fleet::start();
    let lead = team_lead(&fleet, "site:hq");
    for role in ["registry", "grouping"] {
        for (prefix, spec, status) in [
            ("users/a", json!({"roles": [role]}), 403),
            ("users/b", json!({"roles": [role, "near"]}), 201),
            ("tokens/a", json!({"user": "admin", "roles": [role]}), 403),
            ("tokens/b", json!({"user": "lead", "roles": [role]}), 201),
        ] {
            let path = format!("{prefix}-{role}");
            assert_eq!(put_spec(&fleet, &lead, &path, &spec), status, "{path}");
        }
    }
}

#[test]
fn an_account_that_cannot_cross_the_scope_needs_no_further_role() {
    let fleet = Fleet::start();
    let lead = team_lead(&fleet, "site:hq");
    for (name, devices, status) in [
        ("inside", "site:hq", 201),
        ("narrow", "site:hq type:door", 201),
        ("outside", "site:plant OR (site:depot type:door)", 201),
        ("both", "site:plant OR site:HQ", 403),
        ("doors", "type:door", 403),
    ] {
        let spec = json!({"user": "admin", "roles": ["registry"], "devices": devices});
        let path = format!("tokens/{name}");
        assert_eq!(put_spec(&fleet, &lead, &path, &spec), status, "{name}");
    }
}

#[test]
fn a_scope_by_device_id_does_not_restrict_new_accounts() {
    let fleet = Fleet::start();
    let lead = team_lead(&fleet, "id:hq-*");
    let spec = json!({"roles": ["registry"]});
    assert_eq!(put_spec(&fleet, &lead, "users/sync", &spec), 201);
}

#[test]
fn a_scoped_caller_neither_frees_nor_takes_over_an_account_that_moves_devices() {
    let fleet = Fleet::start();
    let lead = team_lead(&fleet, "site:hq");
    fleet.define("users/peer", &json!({"roles": ["registry", "copy"]}));
    fleet.define("users/sync", &json!({"roles": ["registry"]}));
    fleet.define("tokens/sync", &json!({"user": "sync"}));

    for (path, patch, status) in [
        ("users/lead", json!({"roles": ["registry"]}), 403),
        ("users/peer", json!({"roles": ["registry"]}), 403),
        ("roles/copy", json!({"rights": []}), 403),
        (
            "users/sync",
            json!({"password": "a long new password"}),
            403,
        ),
        ("tokens/sync", json!({"secret": null}), 403),
        ("tokens/sync", json!({"description": "Nightly"}), 200),
        ("users/sync", json!({"disabled": true}), 200),
    ] {
        let response = fleet.request_as(&lead, "PATCH", path, &json!({"spec": patch}));
        assert_eq!(response.status, status, "{path} {patch}");
    }
    for (path, status) in [("roles/copy?force=true", 403), ("tokens/sync", 204)] {
        let response = fleet.request_as(&lead, "DELETE", path, &Value::Null);
        assert_eq!(response.status, status, "{path}");
    }
}

#[test]
fn the_token_of_a_scoped_user_cannot_widen_the_scope_of_another_token() {
    let fleet = Fleet::start();
    team_lead(&fleet, "site:hq");
    let spec = json!({"user": "lead", "roles": ["grouping"]});
    let grouping = define_token(&fleet, "grouping", &spec);
    fleet.define("groups/mine", &json!({"query": "site:hq"}));
    fleet.token("reader", "viewer", Some("group:mine"));

    let wider = json!({"query": "site:plant"});
    assert_eq!(put_spec(&fleet, &grouping, "groups/mine", &wider), 403);
    assert_eq!(put_spec(&fleet, &grouping, "groups/other", &wider), 201);
}
