use serde_json::{Value, json};

use crate::support::Api;

async fn document() -> Value {
    let response = Api::new().await.get("/api/openapi.json").await;
    assert_eq!(response.header("content-type"), "application/json");
    response.json()
}

#[tokio::test]
#[expect(clippy::too_many_lines, reason = "lists every path")]
async fn the_api_describes_itself_in_openapi_3_1() {
    let document = document().await;
    assert_eq!(document["openapi"], "3.1.0");
    assert_eq!(document["info"]["license"]["identifier"], "Apache-2.0");
    let paths: Vec<_> = document["paths"]
        .as_object()
        .expect("paths")
        .keys()
        .cloned()
        .collect();
    assert_eq!(
        paths,
        [
            "/api/admin/cleanup",
            "/api/cameras",
            "/api/control/mode/{id}/{mode}",
            "/api/control/reboot/{id}",
            "/api/control/settings/{id}",
            "/api/events",
            "/api/media/key/{event}",
            "/api/media/playlist/{event}",
            "/api/media/segment/{event}/{segment}",
            "/api/media/thumbnail/{event}",
            "/api/v1/alert-rule-preview",
            "/api/v1/alert-rules",
            "/api/v1/alert-rules/{name}",
            "/api/v1/alert-rules/{name}/revisions",
            "/api/v1/alerts",
            "/api/v1/alerts/{alert}",
            "/api/v1/alerts/{alert}/acknowledge",
            "/api/v1/alerts/{alert}/silence",
            "/api/v1/artifacts",
            "/api/v1/artifacts/{name}",
            "/api/v1/artifacts/{name}/content",
            "/api/v1/artifacts/{name}/download",
            "/api/v1/artifacts/{name}/revisions",
            "/api/v1/artifacts/{name}/urls",
            "/api/v1/audit",
            "/api/v1/authorities",
            "/api/v1/authorities/{name}",
            "/api/v1/authorities/{name}/crl",
            "/api/v1/authorities/{name}/revisions",
            "/api/v1/authorizers",
            "/api/v1/authorizers/{name}",
            "/api/v1/authorizers/{name}/revisions",
            "/api/v1/built-in-policies",
            "/api/v1/certificates",
            "/api/v1/certificates/expiry",
            "/api/v1/certificates/{id}",
            "/api/v1/certificates/{id}/activate",
            "/api/v1/certificates/{id}/deactivate",
            "/api/v1/certificates/{id}/inline-policies/{policy}",
            "/api/v1/certificates/{id}/policies/{policy}",
            "/api/v1/certificates/{id}/revoke",
            "/api/v1/changes",
            "/api/v1/changes/retention",
            "/api/v1/channels",
            "/api/v1/channels/{name}",
            "/api/v1/channels/{name}/revisions",
            "/api/v1/channels/{name}/test",
            "/api/v1/claim-codes",
            "/api/v1/clients",
            "/api/v1/clients/{id}",
            "/api/v1/clients/{id}/subscriptions",
            "/api/v1/cluster",
            "/api/v1/cluster/artifact-status",
            "/api/v1/cluster/backup",
            "/api/v1/cluster/backup-status",
            "/api/v1/cluster/configurations",
            "/api/v1/cluster/connections",
            "/api/v1/cluster/connections/rebalance",
            "/api/v1/cluster/gossip-key/rotate",
            "/api/v1/cluster/nodes",
            "/api/v1/cluster/nodes/{node}/drain",
            "/api/v1/cluster/nodes/{node}/remove",
            "/api/v1/cluster/nodes/{node}/undrain",
            "/api/v1/cluster/overload",
            "/api/v1/cluster/repair",
            "/api/v1/cluster/replace-after",
            "/api/v1/cluster/replicas",
            "/api/v1/cluster/shards",
            "/api/v1/cluster/shards/{shard}/transfer",
            "/api/v1/cluster/tokens",
            "/api/v1/cluster/usage",
            "/api/v1/commands",
            "/api/v1/commands/{name}",
            "/api/v1/commands/{name}/revisions",
            "/api/v1/configurations",
            "/api/v1/configurations/{name}",
            "/api/v1/configurations/{name}/revisions",
            "/api/v1/controller-metadata",
            "/api/v1/controller-metadata/{table}",
            "/api/v1/controller-metadata/{table}/{row}",
            "/api/v1/csv-preview",
            "/api/v1/deliveries",
            "/api/v1/device-events",
            "/api/v1/device-import-preview",
            "/api/v1/device-imports",
            "/api/v1/device-imports/{import_id}",
            "/api/v1/device-imports/{import_id}/cancel",
            "/api/v1/device-imports/{import_id}/certificates",
            "/api/v1/device-imports/{import_id}/failures",
            "/api/v1/devices",
            "/api/v1/devices/count",
            "/api/v1/devices/counts",
            "/api/v1/devices/register",
            "/api/v1/devices/{id}",
            "/api/v1/devices/{id}/binding",
            "/api/v1/devices/{id}/binding/replace",
            "/api/v1/devices/{id}/certificates",
            "/api/v1/devices/{id}/certificates/readmit",
            "/api/v1/devices/{id}/certificates/revoke",
            "/api/v1/devices/{id}/claim",
            "/api/v1/devices/{id}/claim-code",
            "/api/v1/devices/{id}/commands",
            "/api/v1/devices/{id}/commands/{execution}",
            "/api/v1/devices/{id}/commands/{execution}/cancel",
            "/api/v1/devices/{id}/config",
            "/api/v1/devices/{id}/customers",
            "/api/v1/devices/{id}/enrollment-status",
            "/api/v1/devices/{id}/event-count",
            "/api/v1/devices/{id}/events",
            "/api/v1/devices/{id}/events/{event}",
            "/api/v1/devices/{id}/events/{event}/attachments/{name}",
            "/api/v1/devices/{id}/executions",
            "/api/v1/devices/{id}/fields",
            "/api/v1/devices/{id}/guests/{customer}",
            "/api/v1/devices/{id}/heartbeat",
            "/api/v1/devices/{id}/heartbeats",
            "/api/v1/devices/{id}/heartbeats/daily",
            "/api/v1/devices/{id}/history",
            "/api/v1/devices/{id}/history/erasure",
            "/api/v1/devices/{id}/history/metrics",
            "/api/v1/devices/{id}/invitations",
            "/api/v1/devices/{id}/metrics",
            "/api/v1/devices/{id}/owner",
            "/api/v1/devices/{id}/presence",
            "/api/v1/devices/{id}/profile",
            "/api/v1/devices/{id}/shadows",
            "/api/v1/devices/{id}/shadows/{name}",
            "/api/v1/devices/{id}/shadows/{name}/contract",
            "/api/v1/devices/{id}/shadows/{name}/revert",
            "/api/v1/devices/{id}/shadows/{name}/undo",
            "/api/v1/devices/{id}/shadows/{name}/versions",
            "/api/v1/devices/{id}/states",
            "/api/v1/devices/{id}/timeline",
            "/api/v1/devices/{id}/trace",
            "/api/v1/devices/{id}/wiring",
            "/api/v1/enrollments/publish",
            "/api/v1/enrollments/sync",
            "/api/v1/events",
            "/api/v1/events/digest",
            "/api/v1/events/media",
            "/api/v1/fleet",
            "/api/v1/groups",
            "/api/v1/groups/{name}",
            "/api/v1/groups/{name}/revisions",
            "/api/v1/history",
            "/api/v1/history/export",
            "/api/v1/history/metrics",
            "/api/v1/history/outages",
            "/api/v1/history/presence",
            "/api/v1/imports/aws",
            "/api/v1/login",
            "/api/v1/login/link",
            "/api/v1/login/oidc",
            "/api/v1/login/oidc/callback",
            "/api/v1/logout",
            "/api/v1/map",
            "/api/v1/me",
            "/api/v1/me/password",
            "/api/v1/messages",
            "/api/v1/persons/{person}",
            "/api/v1/persons/{person}/events",
            "/api/v1/policies",
            "/api/v1/policies/{name}",
            "/api/v1/policies/{name}/revisions",
            "/api/v1/profiles",
            "/api/v1/profiles/{name}",
            "/api/v1/profiles/{name}/revisions",
            "/api/v1/profiles/{name}/test",
            "/api/v1/provisioning/log",
            "/api/v1/quarantine",
            "/api/v1/quarantine/{id}",
            "/api/v1/retained",
            "/api/v1/roles",
            "/api/v1/roles/{name}",
            "/api/v1/roles/{name}/revisions",
            "/api/v1/rollout-status",
            "/api/v1/rollouts",
            "/api/v1/rollouts/{name}",
            "/api/v1/rollouts/{name}/abort",
            "/api/v1/rollouts/{name}/advance",
            "/api/v1/rollouts/{name}/executions",
            "/api/v1/rollouts/{name}/pause",
            "/api/v1/rollouts/{name}/resume",
            "/api/v1/rollouts/{name}/revisions",
            "/api/v1/rollouts/{name}/rollback",
            "/api/v1/rollouts/{name}/start",
            "/api/v1/rollouts/{name}/status",
            "/api/v1/rule-statuses",
            "/api/v1/rule-tests",
            "/api/v1/rules",
            "/api/v1/rules/{name}",
            "/api/v1/rules/{name}/revisions",
            "/api/v1/sessions",
            "/api/v1/sessions/{id}",
            "/api/v1/settings",
            "/api/v1/settings/{name}",
            "/api/v1/settings/{name}/revisions",
            "/api/v1/shadows/export",
            "/api/v1/shared-subscriptions",
            "/api/v1/shared-subscriptions/dead-letters",
            "/api/v1/shared-subscriptions/dead-letters/retry",
            "/api/v1/shared-subscriptions/messages",
            "/api/v1/shared-subscriptions/options",
            "/api/v1/silences",
            "/api/v1/silences/{name}",
            "/api/v1/silences/{name}/revisions",
            "/api/v1/sink-tests",
            "/api/v1/sinks",
            "/api/v1/sinks/{name}",
            "/api/v1/sinks/{name}/dead-letters",
            "/api/v1/sinks/{name}/dead-letters/retry",
            "/api/v1/sinks/{name}/revisions",
            "/api/v1/sinks/{name}/test",
            "/api/v1/site-links",
            "/api/v1/sites",
            "/api/v1/sites/{name}",
            "/api/v1/sites/{name}/conflicts",
            "/api/v1/sites/{name}/enrollment-status",
            "/api/v1/sites/{name}/enrollments",
            "/api/v1/sites/{name}/enrollments/{user_id}",
            "/api/v1/sites/{name}/link",
            "/api/v1/sites/{name}/link/sync",
            "/api/v1/sites/{name}/link/token",
            "/api/v1/sites/{name}/revisions",
            "/api/v1/sites/{name}/zones",
            "/api/v1/slow-consumers",
            "/api/v1/stream-status",
            "/api/v1/streams",
            "/api/v1/streams/{name}",
            "/api/v1/streams/{name}/revisions",
            "/api/v1/streams/{name}/test",
            "/api/v1/templates",
            "/api/v1/templates/{name}",
            "/api/v1/templates/{name}/revisions",
            "/api/v1/templates/{name}/test",
            "/api/v1/tokens",
            "/api/v1/tokens/{name}",
            "/api/v1/tokens/{name}/revisions",
            "/api/v1/types",
            "/api/v1/types/{name}",
            "/api/v1/types/{name}/revisions",
            "/api/v1/user-sessions",
            "/api/v1/user-sessions/{id}",
            "/api/v1/users",
            "/api/v1/users/{name}",
            "/api/v1/users/{name}/revisions",
            "/livez",
            "/metrics",
            "/readyz"
        ]
    );
}

#[tokio::test]
async fn every_operation_has_a_name_and_declares_its_failures() {
    let document = document().await;
    let mut names = std::collections::BTreeSet::new();
    for (path, operations) in document["paths"].as_object().expect("paths") {
        for (method, operation) in operations.as_object().expect("operations") {
            let responses = operation["responses"].as_object().expect("responses");
            let name = operation["operationId"].as_str();
            let is_its_own = name.is_some_and(|name| names.insert(name));
            assert!(is_its_own, "{method} {path}: {name:?}");
            for status in ["400", "408", "413", "431", "500", "503"] {
                assert!(responses.contains_key(status), "{method} {path}: {status}");
            }
            if matches!(method.as_str(), "put" | "patch") {
                for status in ["404", "409", "415", "429"] {
                    assert!(responses.contains_key(status), "{method} {path}: {status}");
                }
                let has_versions = !path.starts_with("/api/v1/controller-metadata")
                    && !path.starts_with("/api/v1/shared-subscriptions")
                    && !["/link", "/claim-code", "/owner"]
                        .iter()
                        .any(|end| path.ends_with(end));
                assert_eq!(
                    responses.contains_key("412"),
                    has_versions,
                    "{method} {path}"
                );
            }
        }
    }
}

#[tokio::test]
async fn all_schema_references_resolve() {
    let document = document().await;
    let mut missing = Vec::new();
    visit(&document, &mut |reference| {
        let pointer = reference.trim_start_matches('#');
        if document.pointer(pointer).is_none() {
            missing.push(reference.to_owned());
        }
    });
    assert!(missing.is_empty(), "{missing:?}");
}

#[tokio::test]
async fn the_schema_names_of_0_2_exist() {
    let document = document().await;
    for name in "Following Hindrance How Newcomer Outlook Papers Plain Tried Words".split(' ') {
        assert!(
            document["components"]["schemas"][name].is_object(),
            "{name}"
        );
    }
}

#[tokio::test]
async fn no_field_has_a_default_or_is_an_object_without_fields() {
    let document = document().await;
    for (name, schema) in document["components"]["schemas"].as_object().unwrap() {
        for (field, schema) in schema["properties"].as_object().into_iter().flatten() {
            assert!(schema.get("default").is_none(), "{name} {field}");
            let has_fields =
                schema.get("properties").is_some() || schema.get("additionalProperties").is_some();
            assert!(schema["type"] != "object" || has_fields, "{name} {field}");
        }
    }
}

#[tokio::test]
async fn patch_fields_are_optional_and_removable() {
    let document = document().await;
    let schemas = &document["components"]["schemas"];
    assert!(schemas["SinkSpecPatch"].get("required").is_none());

    let sink = &schemas["SinkSpecPatch"]["properties"];
    assert_eq!(sink["type"]["type"], "string");
    assert_eq!(sink["paused"]["type"], json!(["boolean", "null"]));
    assert_eq!(
        sink["out"]["items"]["$ref"],
        "#/components/schemas/TopicMapping"
    );

    let tags = &schemas["RegistrationPatch"]["properties"]["tags"];
    assert_eq!(
        tags["additionalProperties"]["type"],
        json!(["string", "null"])
    );
}

fn visit(value: &Value, found: &mut impl FnMut(&str)) {
    match value {
        Value::Object(members) => {
            if let Some(Value::String(reference)) = members.get("$ref") {
                found(reference);
            }
            members.values().for_each(|value| visit(value, found));
        },
        Value::Array(items) => items.iter().for_each(|value| visit(value, found)),
        Value::Null | Value::Bool(_) | Value::Number(_) | Value::String(_) => {},
    }
}
