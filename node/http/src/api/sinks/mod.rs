//! Status and dead letters of sinks. Their definitions are managed as catalog resources.

pub(super) mod model;

use axum::{Extension, Json, extract::State};
use serde_json::{Map, Value, json};
use umbel_core::{
    catalog::{Catalog, Kind},
    ids::Name,
    sinks::{self, Status},
};
use umbel_services::{
    access::{Principal, Scope},
    sinks::{DeadLetterAccess, Gathered, SinkService},
};

use self::model::{DeadLetterCount, DeadLetters, SinkStatus};
use super::{
    Context,
    body::JsonBody,
    catalog::{ResourcePath, model::AnyResource, read, unsaved},
    input::{Parameters, PathParams, page_size},
    openapi::problems::{ChangeErrors, ResourceErrors},
    routes::{Route, routes},
};
use crate::{
    audit,
    json::to_fields,
    problem::{Kind as ProblemKind, Problem},
};

pub(super) fn routes() -> Vec<Route> {
    routes![list, delete, retry, test, test_unsaved]
}

/// Adds the runtime status to sink resources.
pub(super) async fn add_status(
    context: &Context,
    scope: &Scope,
    kind: Kind,
    resources: &mut [AnyResource],
) {
    if kind != Kind::Sink || resources.is_empty() {
        return;
    }

    let Some(Gathered {
        merged: mut statuses,
        missing_nodes: missing,
    }) = context.services.sinks.visible_statuses(scope).await
    else {
        return;
    };
    let catalog = read(context, Catalog::clone);
    for resource in resources {
        let name = Name::parse(&resource.name).ok();
        let warning = name
            .as_ref()
            .and_then(|name| catalog.warning(kind, name, catalog.get(kind, name)?));
        let status = name.and_then(|name| statuses.remove(&name));
        let status = status.unwrap_or_else(|| Status {
            state: sinks::State::Starting,
            ..Status::default()
        });
        resource.status = Some(SinkStatus::new(status, &missing, warning));
    }
}

/// The result of a connection test.
#[derive(serde::Serialize, utoipa::ToSchema)]
struct SinkTest {
    /// Whether the test succeeded.
    ok: bool,
    /// A description of the successful test, or the cause of the failure.
    detail: String,
    /// The node that ran the test.
    node: u64,
}

/// Test the connection of a sink.
///
/// The responding node connects and logs in, even if the sink is paused. A webhook receives one event of the type `umbel.test.v1`.
/// Other destinations receive no data.
#[umbel_macros::route(
    post,
    path = "/api/v1/sinks/{name}/test",
    permission = Scoped(Catalog(Kind::Sink), Write),
    audit = ("sink", "test"),
    operation_id = "testSink",
    tag = "catalog",
    params(ResourcePath),
    responses((status = 200, description = "The result", body = SinkTest), ResourceErrors)
)]
async fn test(
    State(context): State<Context>,
    PathParams(ResourcePath { name }): PathParams<ResourcePath>,
) -> Result<Json<SinkTest>, Problem> {
    let (node, result) = sinks(&context, &name)?.test(name).await;
    Ok(Json(SinkTest {
        ok: result.is_ok(),
        detail: result.unwrap_or_else(|reason| reason),
        node: node.0,
    }))
}

/// A sink to test.
#[derive(serde::Deserialize, utoipa::ToSchema)]
#[serde(deny_unknown_fields)]
struct SinkTestRequest {
    /// The stored sink whose secrets apply, as in a PUT.
    #[schema(value_type = Option<String>, pattern = "^[a-zA-Z0-9_][a-zA-Z0-9_.:@+=,-]{0,127}$")]
    name: Option<Name>,
    #[schema(schema_with = sink_spec_schema)]
    spec: Map<String, Value>,
}

fn sink_spec_schema() -> utoipa::openapi::Ref {
    utoipa::openapi::Ref::from_schema_name("SinkSpec")
}

/// Test the connection of an unsaved sink.
///
/// Validates the sink and tests it like a stored one. Nothing is stored.
#[umbel_macros::route(
    post,
    path = "/api/v1/sink-tests",
    permission = Scoped(Catalog(Kind::Sink), Write),
    audit = ("sink", "test"),
    operation_id = "testUnsavedSink",
    tag = "catalog",
    request_body = SinkTestRequest,
    responses((status = 200, description = "The result", body = SinkTest), ChangeErrors)
)]
async fn test_unsaved(
    State(context): State<Context>,
    Extension(principal): Extension<Principal>,
    JsonBody(request): JsonBody<SinkTestRequest>,
) -> Result<(Extension<audit::Change>, Json<SinkTest>), Problem> {
    let name = request.name.or_else(|| read(&context, unused_name));
    let name = name.ok_or_else(|| Problem::new(ProblemKind::Internal))?;
    let resource = unsaved::validate(&context, &principal, Kind::Sink, &name, request.spec).await?;

    let services = &context.services;
    let (node, result) = services
        .sinks
        .test_unsaved(&services.catalog, &name, &resource)
        .await;

    // No revision records this destination, so the audit entry must.
    let redacted_spec = AnyResource::new(Kind::Sink, &name, &resource).spec;
    let change = audit::Change::created(&to_fields(&json!({"name": name, "spec": redacted_spec})));
    let outcome = SinkTest {
        ok: result.is_ok(),
        detail: result.unwrap_or_else(|error| error),
        node: node.0,
    };
    Ok((Extension(change), Json(outcome)))
}

/// Returns a name under which a test inherits no stored secret.
fn unused_name(catalog: &Catalog) -> Option<Name> {
    (0..=catalog.len())
        .filter_map(|number| Name::parse(&format!("unsaved-{number}")).ok())
        .find(|name| catalog.get(Kind::Sink, name).is_none())
}

/// The size of the list.
#[derive(umbel_macros::FromQuery, utoipa::IntoParams)]
#[into_params(parameter_in = Query)]
struct Limit {
    /// Maximum number of dead letters to return.
    #[param(value_type = usize, required = false, minimum = 1, maximum = 1000)]
    limit: Option<String>,
}

/// List the oldest dead letters of a sink.
///
/// A dead letter is a record that the destination rejected.
#[umbel_macros::route(
    get,
    path = "/api/v1/sinks/{name}/dead-letters",
    permission = Scoped(Catalog(Kind::Sink), Read),
    operation_id = "listDeadLetters",
    tag = "catalog",
    params(ResourcePath, Limit),
    responses((status = 200, description = "The dead letters", body = DeadLetters), ResourceErrors)
)]
async fn list(
    State(context): State<Context>,
    Extension(principal): Extension<Principal>,
    PathParams(ResourcePath { name }): PathParams<ResourcePath>,
    parameters: Parameters,
) -> Result<Json<DeadLetters>, Problem> {
    let access = DeadLetterAccess::new(&principal)?;

    let query: Limit = parameters.parse()?;
    let limit = page_size(query.limit.as_deref())?;
    let dead_letters = sinks(&context, &name)?
        .visible_dead_letters(access, name, limit)
        .await;

    Ok(Json(DeadLetters {
        items: dead_letters.merged.into_iter().map(Into::into).collect(),
        missing_nodes: dead_letters
            .missing_nodes
            .iter()
            .map(|node| node.0)
            .collect(),
    }))
}

/// Retry all dead letters of a sink.
///
/// They are queued behind the records that are already waiting.
#[umbel_macros::route(
    post,
    path = "/api/v1/sinks/{name}/dead-letters/retry",
    permission = Scoped(Catalog(Kind::Sink), Write),
    audit = ("sink", "retry"),
    operation_id = "retryDeadLetters",
    tag = "catalog",
    params(ResourcePath),
    responses((status = 200, description = "The number of requeued records", body = DeadLetterCount), ResourceErrors)
)]
async fn retry(
    State(context): State<Context>,
    PathParams(ResourcePath { name }): PathParams<ResourcePath>,
) -> Result<Json<DeadLetterCount>, Problem> {
    Ok(count_response(
        &sinks(&context, &name)?.retry_dead_letters(name).await,
    ))
}

/// Delete all dead letters of a sink.
#[umbel_macros::route(
    delete,
    path = "/api/v1/sinks/{name}/dead-letters",
    permission = Scoped(Catalog(Kind::Sink), Delete),
    audit = ("sink", "purge"),
    operation_id = "deleteDeadLetters",
    tag = "catalog",
    params(ResourcePath),
    responses((status = 200, description = "The number of deleted records", body = DeadLetterCount), ResourceErrors)
)]
async fn delete(
    State(context): State<Context>,
    PathParams(ResourcePath { name }): PathParams<ResourcePath>,
) -> Result<Json<DeadLetterCount>, Problem> {
    Ok(count_response(
        &sinks(&context, &name)?.delete_dead_letters(name).await,
    ))
}

/// Returns the sink service, or 404 if the sink does not exist.
fn sinks<'a>(context: &'a Context, name: &Name) -> Result<&'a SinkService, Problem> {
    let exists = read(context, |catalog| catalog.get(Kind::Sink, name).is_some());
    let sinks = exists.then_some(&context.services.sinks);
    sinks.ok_or_else(|| Problem::not_found("sink", name.as_str()))
}

fn count_response(total: &Gathered<u64>) -> Json<DeadLetterCount> {
    Json(DeadLetterCount {
        count: total.merged,
        missing_nodes: total.missing_nodes.iter().map(|node| node.0).collect(),
    })
}
