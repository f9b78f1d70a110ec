//! Catalog endpoints. One set of handlers serves all resource kinds, and [`kinds`] generates the
//! routes and OpenAPI operations of each kind.

pub(super) mod built_in_policies;
mod configured;
mod counts;
pub(super) mod form_hints;
mod input;
pub(super) mod kinds;
pub(crate) mod model;
mod settings;
pub(super) mod unsaved;
mod write;

use std::sync::Arc;

use axum::{
    Extension, Json,
    extract::State,
    http::{HeaderMap, HeaderValue, StatusCode, header},
    response::{IntoResponse, Response},
};
use bytes::Bytes;
use serde::Deserialize;
use umbel_core::{
    catalog::{Catalog, ChangeError, Conditions, Kind, Resource, Verb},
    ids::Name,
};
use umbel_services::{
    access::Scope,
    catalog::{Refused, dependents, queries},
};

use self::{
    input::{Definition, conditions},
    model::{AnyDefinition, AnyResource, AnyResources, AnyRevisions},
    write::ChangeContext,
};
use super::{
    Context, body,
    input::{IfMatchHeader, IfNoneMatchHeader, Paging, Parameters, PathParams},
    openapi::problems::{DeviceErrors, WriteErrors},
    routes::{Route, routes},
};
use crate::{
    etag::{self, Preconditions},
    problem::{Kind as ProblemKind, Problem},
};

/// Lists the routes of all kinds except sessions, which have routes of their own.
pub(super) fn routes() -> Vec<Route> {
    let per_kind = [
        list_route,
        create_route,
        get_route,
        put_route,
        patch_route,
        delete_route,
        revisions_route,
    ];

    let mut routes = routes![built_in_policies::list];
    for kind in Kind::ALL.into_iter().filter(|kind| kind.is_user_writable()) {
        routes.extend(per_kind.map(|route| route(kind)));
    }
    routes
}

/// The path of a resource.
#[derive(Deserialize, utoipa::IntoParams)]
#[into_params(parameter_in = Path)]
pub(super) struct ResourcePath {
    /// The name.
    #[param(value_type = String, pattern = "^[a-zA-Z0-9_][a-zA-Z0-9_.:@+=,-]{0,127}$", example = "hq")]
    pub(super) name: Name,
}

/// The dry-run option.
#[derive(umbel_macros::FromQuery, utoipa::IntoParams)]
#[into_params(parameter_in = Query)]
struct DryRunParams {
    /// Return the response without changing anything.
    #[param(required = false, default = false)]
    dry_run: bool,
}

/// Whether a deletion ignores dependents.
#[derive(umbel_macros::FromQuery, utoipa::IntoParams)]
#[into_params(parameter_in = Query)]
struct ForceParams {
    /// Delete the resource even if resources, devices or certificates depend on it.
    #[param(required = false, default = false)]
    force: bool,
}

/// List the resources of this kind.
///
/// Sorted by name.
#[umbel_macros::route(
    get,
    path = "/api/v1/Anys",
    per_kind,
    permission = Scoped(Catalog(kind), Read),
    operation_id = "listAnys",
    tag = "catalog",
    params(Paging),
    responses(
        (status = 200, description = "A page of resources", body = AnyResources,
            headers(("Link" = String, description = "The next page, `rel=\"next\"`"))),
        DeviceErrors
    )
)]
async fn list(
    State(context): State<Context>,
    Extension(kind): Extension<Kind>,
    scope: Scope,
    parameters: Parameters,
) -> Result<Response, Problem> {
    let limit = parameters.limit()?;
    let after = parameters.parse_cursor(|key| Name::parse(key).ok())?;
    let page = queries::list(&context.services, &scope, kind, after.as_ref(), limit).await?;
    let next_cursor = page.next.as_ref().map(Name::as_str);

    let mut items: Vec<_> = page
        .resources
        .iter()
        .map(|(name, resource)| AnyResource::new(kind, name, resource))
        .collect();
    counts::add(&context, &scope, kind, &mut items).await;
    super::sinks::add_status(&context, &scope, kind, &mut items).await;
    configured::mark_overridden(&context, kind, &mut items);

    let configured = match &after {
        None => configured::list(&context, kind),
        Some(_) => Vec::new(),
    };
    Ok(parameters.page(next_cursor, |next| AnyResources {
        items,
        next,
        configured,
    }))
}

/// Create a resource.
///
/// Fails if the resource already exists.
#[umbel_macros::route(
    post,
    path = "/api/v1/Anys",
    per_kind,
    permission = Scoped(Catalog(kind), Write),
    audit = (kind.singular(), "create"),
    operation_id = "createAny",
    tag = "catalog",
    params(DryRunParams),
    request_body = AnyDefinition,
    responses(
        (status = 201, description = "The resource was created", body = AnyResource,
            headers(("ETag" = String, description = "The revision"), ("Location" = String, description = "The URL path"))),
        WriteErrors
    )
)]
async fn create(
    State(context): State<Context>,
    change_context: ChangeContext,
    headers: HeaderMap,
    body: Bytes,
) -> Result<Response, Problem> {
    let definition = Definition::read(&headers, &body, body::JSON, change_context.kind, None)?;
    let location = format!(
        "/api/v1/{}/{}",
        change_context.kind.plural(),
        definition.name
    );
    let verb = Verb::Create(definition.spec);
    let request = change_context.into_request(definition.name, verb, Conditions::default());
    let mut response = request.execute(&context).await?;
    if let Ok(location) = HeaderValue::try_from(location) {
        response.headers_mut().insert(header::LOCATION, location);
    }
    Ok(response)
}

/// Get a resource.
#[umbel_macros::route(
    get,
    path = "/api/v1/Anys/{name}",
    per_kind,
    permission = Scoped(Catalog(kind), Read),
    operation_id = "getAny",
    tag = "catalog",
    params(ResourcePath, IfNoneMatchHeader),
    responses(
        (status = 200, description = "The resource", body = AnyResource,
            headers(("ETag" = String, description = "The revision"))),
        (status = 304, description = "Not modified"),
        DeviceErrors
    )
)]
async fn get(
    State(context): State<Context>,
    Extension(kind): Extension<Kind>,
    scope: Scope,
    PathParams(ResourcePath { name }): PathParams<ResourcePath>,
    headers: HeaderMap,
) -> Result<Response, Problem> {
    let conditions = Preconditions::read(&headers)?;
    let stored = queries::find(&context.services, &scope, kind, &name).await?;
    let stored = stored.ok_or_else(|| {
        let is_hidden = read(&context, |catalog| catalog.get(kind, &name).is_some());
        if is_hidden {
            return resource_not_found(kind, &name);
        }
        let location = configured::describe_location(&context, kind, &name);
        location.map_or_else(
            || resource_not_found(kind, &name),
            |detail| Problem::new(ProblemKind::NotFound).with_detail(detail),
        )
    })?;

    let revision = Some(stored.revision);
    if conditions
        .if_none_match
        .is_some_and(|condition| condition.holds(revision))
    {
        let etag_header = (header::ETAG, etag::for_version(stored.revision));
        return Ok((StatusCode::NOT_MODIFIED, [etag_header]).into_response());
    }

    let mut resource = AnyResource::new(kind, &name, &stored);
    let items = std::slice::from_mut(&mut resource);
    counts::add(&context, &scope, kind, items).await;
    super::sinks::add_status(&context, &scope, kind, items).await;
    configured::mark_overridden(&context, kind, items);
    resource.warnings = queries::warnings(&context.services, &scope.0, kind, &name, &stored).await;

    let etag_header = (header::ETAG, etag::for_version(stored.revision));
    Ok(([etag_header], Json(resource)).into_response())
}

/// Create or replace a resource.
#[umbel_macros::route(
    put,
    path = "/api/v1/Anys/{name}",
    per_kind,
    permission = Scoped(Catalog(kind), Write),
    audit = (kind.singular(), "change"),
    operation_id = "putAny",
    tag = "catalog",
    params(ResourcePath, DryRunParams, IfMatchHeader, IfNoneMatchHeader),
    request_body = AnyDefinition,
    responses(
        (status = 200, description = "The resource was updated, or was already up to date", body = AnyResource,
            headers(("ETag" = String, description = "The revision"))),
        (status = 201, description = "The resource was created", body = AnyResource,
            headers(("ETag" = String, description = "The revision"))),
        WriteErrors
    )
)]
async fn put(
    State(context): State<Context>,
    change_context: ChangeContext,
    path: PathParams<ResourcePath>,
    headers: HeaderMap,
    body: Bytes,
) -> Result<Response, Problem> {
    let request =
        change_context.into_request_with_body(path, &headers, &body, body::JSON, Verb::Replace)?;
    request.execute(&context).await
}

/// Update a resource with a JSON merge patch.
#[umbel_macros::route(
    patch,
    path = "/api/v1/Anys/{name}",
    per_kind,
    permission = Scoped(Catalog(kind), Write),
    audit = (kind.singular(), "change"),
    operation_id = "patchAny",
    tag = "catalog",
    params(ResourcePath, DryRunParams, IfMatchHeader),
    request_body(content = AnyDefinition, content_type = "application/merge-patch+json"),
    responses(
        (status = 200, description = "The resource was updated", body = AnyResource,
            headers(("ETag" = String, description = "The revision"))),
        WriteErrors
    )
)]
async fn patch(
    State(context): State<Context>,
    change_context: ChangeContext,
    path: PathParams<ResourcePath>,
    headers: HeaderMap,
    body: Bytes,
) -> Result<Response, Problem> {
    let request = change_context.into_request_with_body(
        path,
        &headers,
        &body,
        body::MERGE_PATCH,
        Verb::Merge,
    )?;
    request.execute(&context).await
}

/// Delete a resource.
///
/// Returns 409 and a list of `dependents` if the resource is in use.
#[umbel_macros::route(
    delete,
    path = "/api/v1/Anys/{name}",
    per_kind,
    permission = Scoped(Catalog(kind), Delete),
    audit = (kind.singular(), "delete"),
    operation_id = "deleteAny",
    tag = "catalog",
    params(ResourcePath, DryRunParams, ForceParams, IfMatchHeader),
    responses((status = 204, description = "Deleted"), WriteErrors)
)]
async fn delete(
    State(context): State<Context>,
    change_context: ChangeContext,
    PathParams(ResourcePath { name }): PathParams<ResourcePath>,
    parameters: Parameters,
    headers: HeaderMap,
) -> Result<Response, Problem> {
    let conditions = conditions(&headers)?;
    if parameters.parse::<ForceParams>()?.force {
        let request = change_context.into_request(name, Verb::Delete, conditions.forced());
        return request.execute(&context).await;
    }
    change_context
        .delete_unused(&context, name, conditions)
        .await
}

/// List the stored revisions of a resource.
#[umbel_macros::route(
    get,
    path = "/api/v1/Anys/{name}/revisions",
    per_kind,
    permission = Scoped(Catalog(kind), Read),
    operation_id = "listAnyRevisions",
    tag = "catalog",
    params(ResourcePath),
    responses((status = 200, description = "The revisions", body = AnyRevisions), DeviceErrors)
)]
async fn revisions(
    State(context): State<Context>,
    Extension(kind): Extension<Kind>,
    scope: Scope,
    PathParams(ResourcePath { name }): PathParams<ResourcePath>,
) -> Result<Json<AnyRevisions>, Problem> {
    let current = queries::find(&context.services, &scope, kind, &name).await?;
    let current = current.ok_or_else(|| resource_not_found(kind, &name))?;

    let older_revisions =
        queries::revisions_before(&context.services, &scope, kind, &name, current.revision).await?;
    let older_revisions =
        older_revisions.map_err(|error| problem(error, &Conditions::default()))?;

    let items = std::iter::once(current)
        .chain(older_revisions)
        .map(|resource| AnyResource::new(kind, &name, &resource))
        .collect();
    Ok(Json(AnyRevisions { items }))
}

/// Returns the resource at `revision`, even if it has changed since.
fn resource_at_revision(
    context: &Context,
    kind: Kind,
    name: &Name,
    revision: u64,
) -> Result<Arc<Resource>, Problem> {
    let has_revision = |resource: &Resource| resource.revision == revision;
    let current = read(context, |catalog| catalog.get(kind, name).cloned());
    if let Some(current) = current.filter(|current| has_revision(current)) {
        return Ok(current);
    }

    let older_revisions = context.services.catalog.older(kind, name);
    let older_revisions = older_revisions.ok().flatten().unwrap_or_default();
    let matching = older_revisions.into_iter().find(has_revision).map(Arc::new);
    matching.ok_or_else(|| {
        Problem::new(ProblemKind::OutcomeUnknown)
            .with_detail("the change was applied, but another request has changed the resource since: read it again")
    })
}

pub(super) fn read<T>(context: &Context, read: impl FnOnce(&Catalog) -> T) -> T {
    context.services.catalog.read(read)
}

fn resource_not_found(kind: Kind, name: &Name) -> Problem {
    Problem::not_found(kind.singular(), name.as_str())
}

/// Maps a catalog error to an API problem.
pub(super) fn problem(error: Refused, conditions: &Conditions) -> Problem {
    let detail = error.to_string();
    let problem_kind = match error {
        Refused::Rejected(change_error) => match change_error {
            ChangeError::NotFound(kind, name) => return resource_not_found(kind, &name),
            ChangeError::Condition { current } => {
                let header = match conditions.if_match {
                    Some(_) => "If-Match",
                    None => "If-None-Match",
                };
                return Problem::precondition_failed(header, current);
            },
            ChangeError::Invalid(invalid) => {
                let pointer = format!("#{}", invalid.pointer);
                return Problem::invalid(pointer, "invalid", invalid.detail);
            },
            ChangeError::TooLarge { .. } => ProblemKind::TooLarge,
            ChangeError::InUse {
                by: dependent_resources,
                ..
            } => {
                let mut problem = Problem::new(ProblemKind::Conflict).with_detail(detail);
                problem.dependents = dependents::resources_as_dependents(dependent_resources);
                return problem;
            },
            ChangeError::Exists(..)
            | ChangeError::Full { .. }
            | ChangeError::State(_)
            | ChangeError::TooOld { .. } => ProblemKind::Conflict,
        },
        Refused::Forbidden(_) => ProblemKind::Forbidden,
        Refused::NoQuorum => ProblemKind::NoQuorum,
        Refused::StorageFull => ProblemKind::StorageFull,
        Refused::Unknown => ProblemKind::OutcomeUnknown,
        Refused::Busy(_) => ProblemKind::Overloaded,
        Refused::Internal(_) => return Problem::new(ProblemKind::Internal),
    };

    Problem::new(problem_kind).with_detail(detail)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn catalog_errors_map_to_problem_types() {
        for (refused, status, slug) in [
            (Refused::NoQuorum, 503, "no-quorum"),
            (Refused::StorageFull, 503, "storage-full"),
            (Refused::Unknown, 504, "outcome-unknown"),
            (Refused::Internal("x".to_owned()), 500, "internal"),
            (
                ChangeError::TooOld {
                    oldest: "0.1.0".to_owned(),
                }
                .into(),
                409,
                "conflict",
            ),
        ] {
            let kind = problem(refused, &Conditions::default()).kind;
            assert_eq!((kind.status().as_u16(), kind.slug()), (status, slug));
        }
    }
}
