//! The OpenAPI document. It is built on the first request for it: most nodes never serve it.

use std::sync::LazyLock;

use axum::{
    http::header,
    response::{IntoResponse as _, Response},
};
use serde::Serialize;
use serde_json::{Map, Value};
use utoipa::OpenApi;

use super::{catalog, faces, routes::Route, security::Proofs};
use crate::problem::{Kind, Problem, ProblemBody};

#[derive(OpenApi)]
#[openapi(
    info(
        title = "Umbel",
        description = "Devices, their presence and their shadows. Times are RFC 3339 in UTC; lists are keyset \
                       pages; versions are entity tags; errors are problem details (RFC 9457).",
        license(name = "Apache-2.0", identifier = "Apache-2.0"),
        contact(name = "Umbel")
    ),
    components(schemas(ProblemBody, crate::model::Event, crate::model::Digest, faces::errors::FaceError)),
    modifiers(&Proofs),
    // On the machine of a node nothing has to be shown.
    security((), ("token" = []), ("session" = [], "csrf" = [])),
    tags(
        (name = "devices", description = "The registry and who is there"),
        (name = "shadows", description = "What devices are and should be"),
        (name = "history", description = "What devices measured, and what happened to them"),
        (name = "events", description = "What devices saw and heard, with pictures and recordings"),
        (name = "enrollments", description = "Lists that the devices of a site hold: faces, badges, number plates"),
        (name = "cameras", description = "The dashboard of hive-cam cameras: events, playback and control"),
        (name = "controllers", description = "F2 controllers: which sensor is at which pin, and what its frames mean"),
        (name = "sites", description = "Sites that run a cluster of their own, and sync with the cloud's"),
        (name = "clients", description = "MQTT sessions"),
        (name = "certificates", description = "Certificates of devices, and who is refused"),
        (name = "catalog", description = "What people define: sites, groups, types, policies, roles, users, tokens and authorities"),
        (name = "rollouts", description = "Rollouts and commands, and what became of them on each device"),
        (name = "alerts", description = "What is wrong, and who was told"),
        (name = "audit", description = "Who changed what, and who was refused"),
        (name = "people", description = "Who asks, and their sessions"),
        (name = "cluster", description = "Nodes and shards"),
        (name = "operation", description = "For those who keep the node running")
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
pub(crate) fn openapi() -> Value {
    let mut document = json(&Header::openapi());
    for route in super::table() {
        let (operation, schemas) = describe(&route);
        object(&mut document, ["components", "schemas"]).extend(schemas);
        let methods = object(&mut document, ["paths", &route.path]);
        for method in route.methods.iter().map(json) {
            let method = method.as_str().expect("a method is a string");
            methods.insert(method.to_owned(), operation.clone());
        }
    }
    document
}

/// Returns a route's operation and the named schemas that it refers to.
fn describe(route: &Route) -> (Value, Vec<(String, Value)>) {
    let mut operation = (route.operation)();
    let tags = route.tags.iter().map(|tag| (*tag).to_owned());
    operation.tags.get_or_insert_default().extend(tags);
    let mut schemas = Vec::new();
    (route.schemas)(&mut schemas);
    let mut description = json(&(operation, schemas));
    if let Some(kind) = route.kind {
        description = catalog::described::specialize(&description, kind);
    }
    let (operation, mut schemas): (Value, Vec<_>) =
        serde_json::from_value(description).expect("the pair that was just serialized");
    let spec = route.kind.into_iter().flat_map(catalog::described::spec);
    schemas.extend(spec.map(|(name, schema)| (name, json(&schema))));
    (operation, schemas)
}

fn json(part: &impl Serialize) -> Value {
    serde_json::to_value(part).expect("an OpenAPI document is JSON")
}

/// Returns the nested object at `keys`, and creates it if it is missing.
fn object<'a>(document: &'a mut Value, keys: [&str; 2]) -> &'a mut Map<String, Value> {
    let root = document.as_object_mut().expect("an object");
    keys.into_iter().fold(root, |parent, key| {
        let child = parent.entry(key).or_insert_with(|| Map::new().into());
        child.as_object_mut().expect("an object")
    })
}
