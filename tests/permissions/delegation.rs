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
    fleet.create_token("lead", &json!({"user": "lead"}))
}

#[test]
fn a_new_account_that_moves_devices_needs_the_scope_of_its_creator() {
    let fleet = Fleet::start();
    let lead = team_lead(&fleet, "group:near");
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
        ("others", "NOT site:hq", 201),
        ("french", "site:fr-*", 201),
        ("similar", "site:h*", 403),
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
    fleet.define(
        "users/sync",
        &json!({"roles": ["registry"], "password": "a long old password"}),
    );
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
        (
            "users/sync",
            json!({"disabled": true, "password": null}),
            200,
        ),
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
fn a_scoped_caller_can_apply_an_unchanged_user_with_its_password() {
    let fleet = Fleet::start();
    let lead = team_lead(&fleet, "site:hq");
    let user = |role, password| json!({"roles": [role], "password": password});
    let unchanged = user("registry", "a long old password");
    fleet.define("users/sync", &unchanged);

    for (spec, status) in [
        (unchanged, 200),
        (user("registry", "a long new password"), 403),
        (user("admin", "a long old password"), 403),
    ] {
        assert_eq!(
            put_spec(&fleet, &lead, "users/sync", &spec),
            status,
            "{spec}"
        );
    }
}

#[test]
fn a_scope_on_a_permission_that_the_caller_has_for_all_devices_protects_nothing() {
    let fleet = Fleet::start();
    let lead = team_lead(&fleet, "site:hq");
    for (verb, devices) in [("read", Some("site:hq")), ("write", None)] {
        let role = json!({"rights": [{"kinds": ["devices"], "verbs": [verb]}], "devices": devices});
        fleet.define(&format!("roles/{verb}"), &role);
    }
    let spec = json!({"user": "admin", "roles": ["read", "write"]});
    assert_eq!(put_spec(&fleet, &lead, "tokens/mover", &spec), 403);
}

#[test]
fn a_group_editor_matters_only_to_a_group_scope_and_never_gains_device_writes() {
    for (scope, status) in [("site:hq", 201), ("group:near", 403)] {
        let fleet = Fleet::start();
        let lead = team_lead(&fleet, scope);
        let editor = json!({"roles": ["grouping"]});
        assert_eq!(put_spec(&fleet, &lead, "users/editor", &editor), status);

        fleet.define("users/editor", &editor);
        let mover = json!({"roles": ["grouping", "registry"]});
        assert_eq!(put_spec(&fleet, &lead, "users/editor", &mover), 403);
    }
}

#[test]
fn a_scoped_caller_does_not_revive_an_account_that_moves_devices() {
    let fleet = Fleet::start();
    let lead = team_lead(&fleet, "site:hq");
    let user = json!({"roles": ["registry"], "disabled": true});
    fleet.define("users/sync", &user);
    let token = json!({"user": "sync", "expires_at": "2098-01-01T00:00:00Z"});
    fleet.define("tokens/sync", &token);

    for (path, patch, status) in [
        ("users/sync", json!({"disabled": false}), 403),
        ("tokens/sync", json!({"expires_at": null}), 403),
        (
            "tokens/sync",
            json!({"expires_at": "2099-01-01T00:00:00Z"}),
            403,
        ),
        (
            "tokens/sync",
            json!({"expires_at": "2097-01-01T00:00:00Z"}),
            200,
        ),
    ] {
        let response = fleet.request_as(&lead, "PATCH", path, &json!({"spec": patch}));
        assert_eq!(response.status, status, "{path} {patch}");
    }
}

#[test]
fn a_new_account_does_not_rely_on_the_current_query_of_a_group() {
    let fleet = Fleet::start();
    let lead = team_lead(&fleet, "site:hq");
    fleet.define("groups/hq-all", &json!({"query": "site:hq"}));
    let outside = json!({"user": "admin", "roles": ["registry"], "devices": "NOT group:hq-all"});
    assert_eq!(put_spec(&fleet, &lead, "tokens/outside", &outside), 403);
}

#[test]
fn a_site_operator_moves_its_site_although_another_token_has_a_polygon() {
    let fleet = Fleet::start();
    fleet.define("sites/hq", &json!({}));
    fleet.token("map", "viewer", Some("polygon:13,52,13,53,14,53,14,52"));
    let position = json!({"gps": {"lat": 48.1, "lng": 11.5}});
    let operator = fleet.hq_operator();
    assert_eq!(put_spec(&fleet, &operator, "sites/hq", &position), 200);
}
