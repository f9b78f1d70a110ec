//! The OpenAPI document. It is built on the first request for it: most nodes never serve it.

mod generators;
mod patches;
pub(super) mod problems;
mod security;

use std::sync::LazyLock;

use axum::{
    http::header,
    response::{IntoResponse as _, Response},
};
use serde::Serialize;
use serde_json::{Map, Value};
use umbel_services::feed::Event;
use utoipa::OpenApi;

use self::security::SecuritySchemes;
use super::{catalog, faces, routes::Description};
use crate::problem::{Kind, Problem, ProblemBody};

/// Schema names of release 0.2 and their successors. Generated clients use them as type names.
const SCHEMA_ALIASES: [(&str, &str); 9] = [
    ("Following", "ConfigurationProgress"),
    ("Hindrance", "ProvisioningRejection"),
    ("How", "AuthenticationMethod"),
    ("Newcomer", "RegistrationRequest"),
    ("Outlook", "TemplateTestDevice"),
    ("Papers", "DeviceCertificateBundle"),
    ("Plain", "EmptyRequest"),
    ("Tried", "TemplateTestResult"),
    ("Words", "HeartbeatRequest"),
];

#[derive(OpenApi)]
#[openapi(
    info(
        title = "Umbel",
        description = "The HTTP API of Umbel manages devices, their presence and their shadows. Times are RFC 3339 in UTC. \
                       Lists use cursor pagination. Versions are entity tags (ETags). Errors are problem details (RFC 9457).",
        license(name = "Apache-2.0", identifier = "Apache-2.0"),
        contact(name = "Umbel")
    ),
    components(schemas(ProblemBody, Event, super::fleet::model::Digest, faces::errors::FaceError)),
    modifiers(&SecuritySchemes),
    // The local listener needs no credentials.
    security((), ("token" = []), ("session" = [], "csrf" = [])),
    tags(
        (name = "devices", description = "The device registry and presence"),
        (name = "customers", description = "The owners and guests of devices, and claim codes"),
        (name = "shadows", description = "The desired and reported state of devices"),
        (name = "history", description = "Telemetry history, presence history and device timelines"),
        (name = "events", description = "Device events, with pictures and recordings"),
        (name = "enrollments", description = "Lists of faces, badges or number plates that sync to the devices of a site"),
        (name = "cameras", description = "The dashboard API for hive-cam cameras: events, playback and control"),
        (name = "controllers", description = "Metadata of F2 controllers: sensor wiring and frame decoding"),
        (name = "sites", description = "Edge sites, which run their own cluster and sync with the cloud"),
        (name = "clients", description = "MQTT clients and their sessions"),
        (name = "certificates", description = "Device certificates and revocation"),
        (name = "catalog", description = "Resources such as sites, groups, types, policies, roles, users, tokens and CAs"),
        (name = "rollouts", description = "Rollouts, commands and their executions on each device"),
        (name = "alerts", description = "Alerts and notification deliveries"),
        (name = "audit", description = "The audit log of changes and denied requests"),
        (name = "people", description = "Login, the current user and login sessions"),
        (name = "cluster", description = "Nodes and shards"),
        (name = "operation", description = "Health checks, metrics and other endpoints for operating a node")
    )
)]
struct Header;

/// Serves `GET /api/openapi.json`.
pub(super) async fn get() -> Response {
    static TEXT: LazyLock<String> = LazyLock::new(|| openapi().to_string());
    match tokio::task::spawn_blocking(|| TEXT.as_str()).await {
        Ok(text) => ([(header::CONTENT_TYPE, "application/json")], text).into_response(),
        Err(_) => Problem::new(Kind::Internal).into_response(),
    }
}

/// Builds the document from the route table.
fn openapi() -> Value {
    let mut document = json(&Header::openapi());
    for route in super::table() {
        let Some(description) = &route.description else {
            continue;
        };
        let (operation, schemas) = describe(description, route.kind);
        object(&mut document, ["components", "schemas"]).extend(schemas);
        let methods = object(&mut document, ["paths", &route.path]);
        methods.insert(route.method.as_str().to_ascii_lowercase(), operation);
    }
    let schemas = document.pointer_mut("/components/schemas");
    catalog::form_hints::add(schemas.expect("the header has schemas"));
    generators::adapt(&mut document);
    patches::add(&mut document);

    for (alias, name) in SCHEMA_ALIASES {
        let schema = serde_json::json!({
            "$ref": format!("#/components/schemas/{name}"),
            "description": format!("Former name of `{name}`."),
            "deprecated": true,
        });
        object(&mut document, ["components", "schemas"]).insert(alias.to_owned(), schema);
    }
    document
}

/// Returns a route's operation and the named schemas that it refers to.
fn describe(
    route: &Description,
    kind: Option<umbel_core::catalog::Kind>,
) -> (Value, Vec<(String, Value)>) {
    let mut operation = (route.operation)();
    let tags = (route.tags)().into_iter().map(str::to_owned);
    operation.tags.get_or_insert_default().extend(tags);
    let mut schemas = Vec::new();
    (route.schemas)(&mut schemas);

    let mut combined_json = json(&(operation, schemas));
    if let Some(kind) = kind {
        combined_json = catalog::kinds::specialize(&combined_json, kind);
    }
    let (operation, mut schemas): (Value, Vec<_>) =
        serde_json::from_value(combined_json).expect("the pair that was just serialized");

    let spec_schemas = kind.into_iter().flat_map(catalog::kinds::spec);
    schemas.extend(spec_schemas.map(|(name, schema)| (name, json(&schema))));
    schemas.extend(
        kind.into_iter()
            .flat_map(umbel_core::catalog::Kind::json_schemas),
    );
    (operation, schemas)
}

fn json(value: &impl Serialize) -> Value {
    serde_json::to_value(value).expect("an OpenAPI document is JSON")
}

/// Returns the nested object at `keys`, and creates it if it is missing.
fn object<'a>(document: &'a mut Value, keys: [&str; 2]) -> &'a mut Map<String, Value> {
    let root = document.as_object_mut().expect("an object");
    keys.into_iter().fold(root, |parent, key| {
        let child = parent.entry(key).or_insert_with(|| Map::new().into());
        child.as_object_mut().expect("an object")
    })
}
