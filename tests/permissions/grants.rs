//! A caller can cause a grant only if the caller holds it.

use serde_json::{Value, json};
use umbel_tests::eventually;

use super::fleet::{Fleet, Token, policy, registration};

/// The status of `UnauthorizedException`, with which the AWS control plane reports a missing permission.
const UNAUTHORIZED: u16 = 401;

#[test]
fn a_site_operator_grants_only_policies_that_stay_within_the_device() {
    let fleet = Fleet::start();
    let (hq, operator) = (fleet.hq_operator(), fleet.token("all", "operator", None));
    let certificate = fleet.enroll(&hq, "hq-door").unwrap();
    let change = |token, method, policy: &str| {
        let path = format!("certificates/{}/policies/{policy}", certificate.id);
        fleet.request_as(token, method, &path, &Value::Null).status
    };
    assert_eq!(change(&hq, "PUT", "own"), 200);
    assert_eq!(change(&hq, "PUT", "backend"), 403);
    assert!(!fleet.can_read_shadow(&certificate, "plant-door"));
    assert_eq!(change(&operator, "PUT", "backend"), 200);
    assert!(fleet.can_read_shadow(&certificate, "plant-door"));
    assert_eq!(change(&operator, "PUT", "nothing"), 200);
    assert_eq!(
        change(&hq, "DELETE", "nothing"),
        403,
        "the Deny restricts `backend`"
    );
    assert_eq!(change(&hq, "DELETE", "backend"), 200);

    let join = |token, groups: Value| {
        fleet
            .request_as(
                token,
                "PATCH",
                "devices/hq-door",
                &json!({"groups": groups}),
            )
            .status
    };
    assert_eq!(join(&hq, json!(["lobby"])), 200);
    assert_eq!(
        join(&hq, json!(["hall"])),
        403,
        "it inherits from `gateways`"
    );
    assert_eq!(join(&operator, json!(["banned"])), 200);
    assert_eq!(join(&hq, json!([])), 403, "leaving `banned` lifts a Deny");
    assert_eq!(join(&operator, json!(["hall"])), 200);
    let inheriting = fleet.enroll(&hq, "hq-door");
    assert_eq!(
        inheriting.unwrap_err(),
        403,
        "a new certificate gets the group's policies"
    );
}

#[test]
fn a_policy_per_device_applies_without_entering_the_catalog() {
    let fleet = Fleet::start();
    let hq = fleet.hq_operator();
    let admin = fleet.token("all", "admin", None);
    let certificate = fleet.enroll(&hq, "hq-door").unwrap();
    let change = |token, method, path: &str, body: &Value| {
        let path = format!("certificates/{}/{path}", certificate.id);
        fleet.request_as(token, method, &path, body).status
    };
    let aws = |request, body: &Value| fleet.aws(&admin, request, &[], body);
    let allow = policy("Allow", "*");
    let deny = policy("Deny", "*");

    assert_eq!(change(&hq, "PUT", "inline-policies/a", &allow), 403);
    assert_eq!(change(&hq, "PUT", "inline-policies/a", &deny), 403);
    for (document, can_read) in [(&allow, true), (&deny, false)] {
        assert_eq!(change(&admin, "PUT", "inline-policies/a", document), 200);
        assert_eq!(fleet.can_read_shadow(&certificate, "plant-door"), can_read);
    }
    assert_eq!(change(&hq, "DELETE", "policies/a", &Value::Null), 403);
    assert_eq!(change(&admin, "DELETE", "policies/a", &Value::Null), 200);
    let catalog = || fleet.admin_request("GET", "policies", &Value::Null)["items"].take();
    let before = catalog();

    // Just-in-time registration, with a retry.
    let create = json!({"policyDocument": allow.to_string()});
    assert_eq!(aws(("POST", "/policies/Policy_1"), &create).status, 200);
    let target = json!({"target": format!("arn:aws:iot:r:1:cert/{}", certificate.id)});
    for (method, can_read) in [("PUT", true), ("PUT", true), ("POST", false)] {
        assert_eq!(
            aws((method, "/target-policies/Policy_1"), &target).status,
            200
        );
        assert_eq!(fleet.can_read_shadow(&certificate, "plant-door"), can_read);
    }

    let template = json!({"Parameters": {"Document": {"Type": "String"}}, "Resources": {
        "thing": {"Type": "AWS::IoT::Thing", "Properties": {"ThingName": "hq-door"}},
        "certificate": {"Type": "AWS::IoT::Certificate", "Properties": {"CertificateId": certificate.id}},
        "policy": {"Type": "AWS::IoT::Policy", "Properties": {"PolicyDocument": {"Ref": "Document"}}},
    }});
    let body = json!({"templateBody": template.to_string(), "parameters": {"Document": allow.to_string()}});
    assert_eq!(aws(("POST", "/things"), &body).status, 200);
    eventually("the template's policy applies", || {
        fleet
            .can_read_shadow(&certificate, "plant-door")
            .then_some(())
    });
    assert_eq!(catalog(), before);
}

#[test]
fn a_refused_registration_leaves_no_policy_certificate_or_device() {
    let fleet = Fleet::start();
    let (hq, operator) = (fleet.hq_operator(), fleet.token("all", "operator", None));
    let stored = || {
        ["policies", "certificates", "devices"]
            .map(|collection| fleet.admin_request("GET", collection, &Value::Null))
    };
    let before = stored();

    let csr = json!({"CertificateSigningRequest": fleet.csr, "Status": "ACTIVE"});
    let inline = json!({"PolicyDocument": policy("Allow", "topic/*").to_string()});
    let register = |token, thing: Value, policy: &Value| {
        let body = registration(&thing, &csr, policy);
        fleet.aws(token, ("POST", "/things"), &[], &body).status
    };
    let (own_policy, hq_thing) = (
        json!({"PolicyName": "own"}),
        json!({"ThingName": "hq-door"}),
    );

    assert_eq!(register(&hq, hq_thing.clone(), &inline), UNAUTHORIZED);
    assert_eq!(
        register(&hq, hq_thing.clone(), &json!({"PolicyName": "backend"})),
        UNAUTHORIZED
    );
    assert_eq!(
        register(&hq, json!({"ThingName": "plant-door"}), &own_policy),
        UNAUTHORIZED
    );
    assert_eq!(
        register(
            &hq,
            json!({"ThingName": "hq-door", "ThingGroups": ["hall"]}),
            &own_policy
        ),
        UNAUTHORIZED
    );
    assert_eq!(stored(), before);

    assert_eq!(register(&hq, hq_thing.clone(), &own_policy), 200);
    assert_eq!(register(&operator, hq_thing, &inline), 200);
}

#[test]
fn only_a_fleet_wide_caller_gets_the_name_of_a_shared_certificate() {
    let fleet = Fleet::start();
    let hq = fleet.hq_operator();
    assert_eq!(
        fleet
            .request_as(&hq, "PUT", "devices/cameras", &json!({"site": "hq"}))
            .status,
        403
    );
    assert_eq!(fleet.enroll(&hq, "cameras").unwrap_err(), 403);
    let shared = fleet.enroll(&fleet.admin, "cameras").unwrap();
    assert!(fleet.impersonates(&shared, "plant-camera"));
    // The administrator's request assigned this device ID to `hq`.
    assert_eq!(fleet.enroll(&hq, "cameras").unwrap_err(), 403);
}

#[test]
fn a_site_reuses_the_ids_of_its_own_deleted_devices_only() {
    let fleet = Fleet::start();
    let hq = fleet.hq_operator();
    let create = |id: &str| {
        fleet
            .request_as(&hq, "PUT", &format!("devices/{id}"), &json!({"site": "hq"}))
            .status
    };
    let desired = json!({"desired": {"on": true}});
    fleet.admin_request("PATCH", "devices/hq-door/shadows/$classic", &desired);
    fleet.admin_request("PATCH", "devices/prepared/shadows/settings", &desired);
    fleet.admin_request(
        "POST",
        "messages",
        &json!({"topic": "umbel/devices/kept/x", "payload": "1", "retain": true}),
    );
    fleet.admin_request("PUT", "devices/commanded", &json!({"site": "plant"}));
    fleet.admin_request(
        "POST",
        "devices/commanded/commands",
        &json!({"name": "open"}),
    );
    let rollout =
        json!({"draft": true, "targets": {"devices": ["awaited"]}, "action": {"shadow": desired}});
    fleet.define("rollouts/pins", &rollout);
    for id in ["hq-door", "plant-door", "commanded"] {
        fleet.admin_request("DELETE", &format!("devices/{id}"), &Value::Null);
    }
    for id in ["plant-door", "prepared", "kept", "commanded", "awaited"] {
        assert_eq!(create(id), 403, "{id}");
        assert_eq!(fleet.enroll(&hq, id).unwrap_err(), 403, "{id}");
    }
    assert_eq!([create("hq-door"), create("unused")], [201, 201]);
    fleet.admin_request("PUT", "devices/plant-door", &json!({"site": "hq"}));
}

#[test]
fn a_catalog_change_needs_the_permissions_that_its_policies_grant() {
    let fleet = Fleet::start();
    fleet.define("roles/mqtt", &json!({"policy": "backend"}));
    let kinds = [
        "users",
        "roles",
        "policies",
        "groups",
        "templates",
        "certificates",
    ];
    let clerk = fleet.token_for("clerk", &kinds);
    let put = |path: &str, spec: Value| {
        fleet
            .request_as(&clerk, "PUT", path, &json!({"spec": spec}))
            .status
    };
    let template = |policy: &str| {
        let thing = json!({"ThingName": "new"});
        let certificate =
            json!({"CertificateId": {"Ref": "AWS::IoT::Certificate::Id"}, "Status": "ACTIVE"});
        let body = registration(&thing, &certificate, &json!({"PolicyName": policy}));
        let mut document: Value = body["templateBody"].as_str().unwrap().parse().unwrap();
        document["Parameters"] = json!({"AWS::IoT::Certificate::Id": {"Type": "String"}});
        json!({"document": document})
    };
    assert_eq!(put("users/eve", json!({"roles": ["mqtt"]})), 403);
    assert_eq!(put("roles/mine", json!({"policy": "backend"})), 403);
    assert_eq!(put("policies/own", policy("Allow", "*")), 403);
    assert_eq!(put("groups/mine", json!({"policies": ["backend"]})), 403);
    assert_eq!(put("groups/mine", json!({"parent": "gateways"})), 403);
    assert_eq!(put("templates/mine", template("backend")), 403);
    assert_eq!(put("templates/mine", template("own")), 201);
    assert_eq!(put("groups/mine", json!({"policies": ["own"]})), 201);

    let document = json!({"policyDocument": policy("Allow", "*").to_string()});
    let version = fleet.aws(&clerk, ("POST", "/policies/own/version"), &[], &document);
    let parent = json!({"parentGroupName": "gateways"});
    let child = fleet.aws(&clerk, ("POST", "/thing-groups/child"), &[], &parent);
    assert_eq!([version.status, child.status], [UNAUTHORIZED; 2]);

    // A claim needs all devices, and everything that its template grants.
    fleet.define("templates/wide", &template("backend"));
    let hq = fleet.token("hq", "admin", Some("site:hq"));
    let station = fleet.token_for("station", &["devices", "certificates", "templates"]);
    for (token, name, reason) in [
        (&hq, "mine", "device scope"),
        (&station, "wide", "creating a claim"),
    ] {
        let path = format!("/provisioning-templates/{name}/provisioning-claim");
        let response = fleet.aws(token, ("POST", &path), &[], &json!({}));
        assert!(response.text().contains(reason), "{}", response.text());
    }
}

#[test]
fn provisioning_permission_does_not_take_over_a_device_in_service() {
    let fleet = Fleet::start();
    let station = fleet.token_for("station", &["devices"]);
    fleet.enroll(&station, "new-lamp").unwrap();
    fleet.connect("plant-door").disconnect();
    eventually("the connect is recorded", || {
        let device = fleet.get(&fleet.admin, "devices/plant-door").json();
        (device["state"] == "offline").then_some(())
    });
    assert_eq!(fleet.enroll(&station, "plant-door").unwrap_err(), 403);
    let deleted = fleet.request_as(
        &station,
        "DELETE",
        "devices/plant-door?shadows=true",
        &Value::Null,
    );
    assert_eq!(deleted.status, 403);
}

#[test]
fn a_caller_cannot_move_a_device_into_the_scope_of_another_of_its_roles() {
    let fleet = Fleet::start();
    let full_access = |kind: &str| json!([{"kinds": [kind], "verbs": ["*"]}]);
    fleet.define("roles/registry", &json!({"rights": full_access("devices")}));
    fleet.define(
        "roles/hq-shadows",
        &json!({"rights": full_access("shadows"), "devices": "site:hq"}),
    );
    let spec = json!({"user": "admin", "roles": ["registry", "hq-shadows"]});
    let created = fleet.define("tokens/both", &spec);
    let bearer = format!("Bearer {}", created["token"].as_str().unwrap());
    let headers = [
        ("authorization", bearer.as_str()),
        ("content-type", "application/json"),
    ];
    let patch = |body: &[u8]| {
        fleet
            .node
            .http("PATCH", "/api/v1/devices/plant-door", &headers, body)
            .status
    };
    assert_eq!(patch(br#"{"site":"hq"}"#), 403);
    assert_eq!(patch(br#"{"site":"depot"}"#), 200);
}

#[test]
fn a_restricted_token_cannot_move_devices_into_the_scope_of_its_user() {
    let fleet = Fleet::start();
    let rights = |kinds: &[&str]| json!([{"kinds": kinds, "verbs": ["*"]}]);
    let registry = rights(&["devices", "groups", "rollouts"]);
    fleet.define("groups/near", &json!({"query": "site:hq"}));
    fleet.define("roles/registry", &json!({"rights": registry}));
    fleet.define(
        "roles/near",
        &json!({"rights": rights(&["shadows"]), "devices": "group:near"}),
    );
    fleet.define("users/clerk", &json!({"roles": ["registry", "near"]}));
    let created = fleet.define(
        "tokens/sync",
        &json!({"user": "clerk", "roles": ["registry"]}),
    );
    let token = Token {
        name: "sync".to_owned(),
        secret: created["token"].as_str().unwrap().to_owned(),
    };

    let rollout =
        |edit: Value| json!({"draft": true, "targets": {"query": "*"}, "action": {"edit": edit}});
    for (path, spec, status) in [
        ("groups/near", json!({"query": "site:plant"}), 403),
        ("groups/far", json!({"query": "site:plant"}), 201),
        ("rollouts/move", rollout(json!({"site": "hq"})), 403),
        ("rollouts/tag", rollout(json!({"tags": {"a": "b"}})), 201),
    ] {
        assert_eq!(put_spec(&fleet, &token, path, &spec), status, "{path}");
    }
    for (site, status) in [("hq", 403), ("depot", 200)] {
        let patch = json!({"site": site});
        let response = fleet.request_as(&token, "PATCH", "devices/plant-door", &patch);
        assert_eq!(response.status, status, "{site}");
    }
}

#[test]
fn only_a_fleet_wide_caller_lifts_a_deny_through_a_group_a_role_or_a_rollout() {
    let fleet = Fleet::start();
    fleet.define("groups/cell", &json!({"parent": "banned"}));
    fleet.define("roles/muted", &json!({"policy": "nothing"}));
    let kinds = ["groups", "roles", "rollouts", "devices", "certificates"];
    let clerk = fleet.token_for("clerk", &kinds);
    let put = |path: &str, spec: Value| {
        let response = fleet.request_as(&clerk, "PUT", path, &json!({"spec": spec}));
        response.status
    };
    for path in ["groups/cell", "groups/banned", "roles/muted"] {
        assert_eq!(put(path, json!({})), 403, "{path}");
        let forced = format!("{path}?force=true");
        let deleted = fleet.request_as(&clerk, "DELETE", &forced, &Value::Null);
        assert_eq!(deleted.status, 403, "{path}");
    }
    let rollout =
        |edit: Value| json!({"draft": true, "targets": {"query": "*"}, "action": {"edit": edit}});
    assert_eq!(
        put("rollouts/free", rollout(json!({"groups": ["other"]}))),
        403
    );
    assert_eq!(put("rollouts/move", rollout(json!({"site": "hq"}))), 201);
    let described = json!({"policies": ["nothing"], "description": "Locked out"});
    assert_eq!(put("groups/banned", described), 200);
    fleet.define("groups/banned", &json!({}));
}

#[test]
fn registering_a_connected_device_cannot_move_it_out_of_the_scope() {
    let fleet = Fleet::start();
    let scoped = fleet.token("scoped", "operator", Some("NOT (site:plant AND type:door)"));
    let shared = fleet.enroll(&fleet.admin, "cameras").unwrap();
    assert!(fleet.impersonates(&shared, "unlisted"));
    eventually("the device is at the plant", || {
        let patch = json!({"site": "plant"});
        let response = fleet.request_as(&fleet.admin, "PATCH", "devices/unlisted", &patch);
        (response.status == 200).then_some(())
    });

    for (device_type, status) in [("door", UNAUTHORIZED), ("camera", 200)] {
        fleet.define(&format!("types/{device_type}"), &json!({}));
        let body = json!({"thingTypeName": device_type});
        let response = fleet.aws(&scoped, ("POST", "/things/unlisted"), &[], &body);
        assert_eq!(response.status, status, "{device_type}");
    }
}

pub(super) fn put_spec(fleet: &Fleet, token: &Token, path: &str, spec: &Value) -> u16 {
    fleet
        .request_as(token, "PUT", path, &json!({"spec": spec}))
        .status
}

fn connect_only() -> Value {
    json!({"Version": "2012-10-17", "Statement": [{"Effect": "Allow", "Action": "iot:Connect", "Resource": "*"}]})
}

#[test]
fn deleting_a_default_policy_needs_the_permissions_of_the_built_in_one() {
    let fleet = Fleet::start();
    let clerk = fleet.token_for("clerk", &["policies"]);
    for (path, status) in [
        ("policies/app", 403),
        ("policies/device", 403),
        ("policies/other", 204),
    ] {
        fleet.define(path, &connect_only());
        let deleted = fleet.request_as(&clerk, "DELETE", path, &Value::Null);
        assert_eq!(deleted.status, status, "{path}");
    }
    let deleted = fleet.aws(&clerk, ("DELETE", "/policies/app"), &[], &Value::Null);
    assert_eq!(deleted.status, UNAUTHORIZED);

    let mut allow_all = connect_only();
    allow_all["Statement"][0]["Action"] = "*".into();
    fleet.define("policies/device", &allow_all);
    let narrowed = fleet.request_as(&clerk, "DELETE", "policies/device", &Value::Null);
    assert_eq!(narrowed.status, 204);
}

#[test]
fn concurrent_patches_grant_no_more_than_they_would_in_sequence() {
    let fleet = Fleet::start();
    let clerk = fleet.token_for("clerk", &["tokens"]);
    fleet.define("users/clerk", &json!({"roles": ["clerk"]}));
    let patch = |spec: Value| {
        let body = json!({"spec": spec});
        fleet
            .request_as(&clerk, "PATCH", "tokens/own", &body)
            .status
    };
    for _ in 0..20 {
        fleet.define("tokens/own", &json!({"user": "clerk", "roles": ["clerk"]}));
        let mut statuses = std::thread::scope(|scope| {
            [json!({"user": "admin"}), json!({"roles": null})]
                .map(|spec| scope.spawn(|| patch(spec)))
                .map(|request| request.join().unwrap())
        });
        statuses.sort_unstable();
        assert!(matches!(statuses, [200, 403 | 409]), "{statuses:?}");
    }
}

/// Defines a policy that allows one client ID, one that allows all, and one for the client's shadow.
fn define_client_id_policies(fleet: &Fleet) {
    let mut lobby = connect_only();
    lobby["Statement"][0]["Resource"] = "client/lobby".into();
    fleet.define("policies/lobby", &lobby);
    fleet.define("policies/anyone", &connect_only());
    let shadow = policy("Allow", "topic/$aws/things/${iot:ClientId}/shadow/update");
    fleet.define("policies/shadow", &shadow);
}

#[test]
fn more_client_ids_for_a_user_need_the_permissions_of_its_other_policies() {
    let fleet = Fleet::start();
    let clerk = fleet.token_for("clerk", &["policies", "roles"]);
    define_client_id_policies(&fleet);
    for name in ["lobby", "shadow"] {
        fleet.define(&format!("roles/{name}"), &json!({"policy": name}));
    }
    for (roles, status) in [(json!(["lobby", "shadow"]), 403), (json!(["lobby"]), 200)] {
        fleet.define("users/kiosk", &json!({"roles": roles}));
        for (path, spec) in [
            ("policies/lobby", connect_only()),
            ("roles/lobby", json!({"policy": "anyone"})),
        ] {
            assert_eq!(put_spec(&fleet, &clerk, path, &spec), status, "{path}");
        }
    }
}

#[test]
fn a_clerk_gives_a_shared_certificate_neither_more_client_ids_nor_the_device_policy() {
    let fleet = Fleet::start();
    let clerk = fleet.token_for("clerk", &["policies", "certificates"]);
    define_client_id_policies(&fleet);
    let shared = fleet.enroll(&fleet.admin, "cameras").unwrap();
    let change = |token, method, policy: &str| {
        let path = format!("certificates/{}/policies/{policy}", shared.id);
        fleet.request_as(token, method, &path, &Value::Null).status
    };
    for name in ["lobby", "shadow"] {
        assert_eq!(change(&fleet.admin, "PUT", name), 200);
    }
    assert_eq!(change(&clerk, "PUT", "anyone"), 403);
    assert_eq!(
        put_spec(&fleet, &clerk, "policies/lobby", &connect_only()),
        403
    );
    let by_name = policy(
        "Allow",
        "topic/logs/${iot:Certificate.Subject.CommonName}/*",
    );
    assert_eq!(put_spec(&fleet, &clerk, "policies/shadow", &by_name), 403);

    for (name, status) in [("lobby", 200), ("shadow", 200), ("aws:no-permissions", 403)] {
        assert_eq!(change(&clerk, "DELETE", name), status, "{name}");
    }
}

#[test]
fn widening_the_policy_of_a_shared_certificate_needs_access_to_all_devices() {
    let fleet = Fleet::start();
    let clerk = fleet.token_for("clerk", &["policies"]);
    let put = |spec: &Value| put_spec(&fleet, &clerk, "policies/cams", spec);
    let own_data = policy("Allow", "topic/data/${iot:ClientId}");
    let own_shadow = policy("Allow", "topic/$aws/things/${iot:ClientId}/shadow/update");
    assert_eq!(put(&own_data), 201);

    let single = fleet.enroll(&fleet.admin, "one-camera").unwrap();
    let attachment = format!("certificates/{}/policies/cams", single.id);
    fleet.admin_request("PUT", &attachment, &Value::Null);
    assert_eq!([put(&own_shadow), put(&own_data)], [200, 200]);

    let shared = fleet.enroll(&fleet.admin, "cameras").unwrap();
    let attachment = format!("certificates/{}/policies/cams", shared.id);
    fleet.admin_request("PUT", &attachment, &Value::Null);
    let mut narrower = own_data;
    narrower["Statement"][0]["Action"] = "iot:Publish".into();
    assert_eq!([put(&own_shadow), put(&narrower)], [403, 200]);

    let forced = fleet.request_as(&clerk, "DELETE", "policies/cams?force=true", &Value::Null);
    assert_eq!([forced.status, put(&own_shadow)], [204, 403]);
}
