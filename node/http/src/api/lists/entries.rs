//! Endpoints that read and edit list entries.

use std::collections::BTreeMap;

use axum::{
    Extension, Json,
    http::{HeaderMap, StatusCode, header},
    response::{IntoResponse, Response},
};
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use umbel_actors::lists::{Changed, Entry};
use umbel_core::access::Verb;
use umbel_services::{lists, time::Moment};
use utoipa::ToSchema;

use super::{ListNameParams, SiteList, entry::Enrollment, validate_id};
use crate::{
    api::{
        body,
        input::{Paging, Parameters, PathParams, SitePath},
        openapi::problems::{ResourceErrors, WriteErrors},
    },
    audit::Change,
    problem::{Kind, Problem},
};

/// Maximum changes per request, which form one log entry.
const CHANGES_MAX: usize = 1_000;

#[derive(Deserialize, utoipa::IntoParams)]
#[into_params(parameter_in = Path)]
pub(super) struct EntryPath {
    /// The entry ID.
    #[param(min_length = 1, example = "EMP-20417")]
    user_id: String,
}

/// An enrollment entry without its content.
#[derive(Serialize, ToSchema)]
struct EnrollmentRevision {
    user_id: String,
    model: Option<String>,
    /// The list version in which the entry last changed.
    sync_version: u64,
    changed_at: Moment,
}

/// A page of an enrollment list.
#[derive(Serialize, ToSchema)]
struct Enrollments {
    items: Vec<EnrollmentRevision>,
    /// The cursor of the next page. Omitted on the last page.
    #[serde(skip_serializing_if = "Option::is_none")]
    next: Option<String>,
    sync_version: u64,
    total_enrolled: u64,
    /// The checksum over the entries of all models.
    checksum: String,
}

/// Up to 1,000 changes.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct EnrollmentChanges {
    /// Entries to add. Each replaces any entry with the same ID.
    #[serde(default)]
    additions: Vec<Enrollment>,
    /// The IDs of the entries to remove.
    #[serde(default)]
    removals: Vec<String>,
}

/// The IDs of the changed entries. Entries that were already up to date are omitted.
#[derive(Serialize, ToSchema)]
struct EnrollmentsChanged {
    list: String,
    sync_version: u64,
    added: Vec<String>,
    replaced: Vec<String>,
    removed: Vec<String>,
}

/// List the entries of an enrollment list.
///
/// Sorted by ID. The content of the entries is omitted.
#[umbel_macros::route(
    get,
    path = "/api/v1/sites/{name}/enrollments",
    permission = Scoped(Enrollments, Read),
    operation_id = "listEnrollments",
    tag = "enrollments",
    params(SitePath, ListNameParams, Paging),
    responses(
        (status = 200, description = "A page of results", body = Enrollments),
        ResourceErrors,
    )
)]
pub(super) async fn list(list: SiteList, parameters: Parameters) -> Result<Response, Problem> {
    let after = parameters
        .parse_cursor(|id| Some(id.to_owned()))?
        .unwrap_or_default();
    let limit = parameters.limit()?;
    let (page, summary) = list.lists.page(&list.id, after, limit + 1).await?;
    let next = page
        .get(limit - 1)
        .filter(|_| page.len() > limit)
        .map(|(id, _)| id.clone());

    let items = page
        .into_iter()
        .take(limit)
        .map(|(user_id, revision)| EnrollmentRevision {
            user_id,
            model: revision.content.and_then(|content| content.model),
            sync_version: revision.version,
            changed_at: revision.at.into(),
        });
    Ok(parameters.page(next.as_deref(), |next| Enrollments {
        items: items.collect(),
        next,
        sync_version: summary.version,
        total_enrolled: summary.total,
        checksum: summary.checksum,
    }))
}

/// Change several enrollment entries atomically.
#[umbel_macros::route(
    post,
    path = "/api/v1/sites/{name}/enrollments",
    permission = Scoped(Enrollments, Write),
    audit = ("enrollment", "change"),
    operation_id = "changeEnrollments",
    tag = "enrollments",
    params(SitePath, ListNameParams),
    request_body = EnrollmentChanges,
    responses(
        (status = 200, description = "The changes were applied", body = EnrollmentsChanged),
        WriteErrors,
    )
)]
pub(super) async fn change(
    list: SiteList,
    headers: HeaderMap,
    body: Bytes,
) -> Result<Response, Problem> {
    let EnrollmentChanges {
        additions,
        removals,
    } = body::parse_body_exact(&headers, &body)?;

    if !removals.is_empty() {
        // Checked early, so that 403 takes precedence over invalid entries.
        lists::authorize(&list.principal, Verb::Delete, &list.id.site)?;
    }
    if additions.len() + removals.len() > CHANGES_MAX {
        return Err(Problem::invalid(
            "#",
            "too-many",
            format!("at most {CHANGES_MAX} changes at once"),
        ));
    }

    let mut entries = BTreeMap::new();
    let mut add = |pointer: &str, id: String, entry| match entries.insert(id.clone(), entry) {
        Some(_) => Err(Problem::invalid(
            pointer,
            "repeated",
            format!("{id} appears twice in this request"),
        )),
        None => Ok(()),
    };
    for (index, enrollment) in additions.into_iter().enumerate() {
        let pointer = format!("#/additions/{index}");
        add(
            &pointer,
            enrollment.user_id.clone(),
            Some(enrollment.into_entry(&list.id.name, &pointer)?),
        )?;
    }
    for (index, id) in removals.into_iter().enumerate() {
        add(&format!("#/removals/{index}"), id, None)?;
    }

    let (audit_change, result) = commit(list, &headers, entries).await?;
    Ok((audit_change, Json(result)).into_response())
}

/// Get an enrollment entry with its content.
#[umbel_macros::route(
    get,
    path = "/api/v1/sites/{name}/enrollments/{user_id}",
    permission = Scoped(Enrollments, Read),
    operation_id = "getEnrollment",
    tag = "enrollments",
    params(SitePath, EntryPath, ListNameParams),
    responses(
        (status = 200, description = "The entry", body = Enrollment),
        ResourceErrors,
    )
)]
pub(super) async fn get(
    list: SiteList,
    PathParams(EntryPath { user_id }): PathParams<EntryPath>,
) -> Result<Json<Enrollment>, Problem> {
    let body = list
        .lists
        .read(&list.id, vec![user_id.clone()])
        .await?
        .pop();
    Enrollment::from_stored(&body.ok_or_else(|| Problem::not_found("enrollment", &user_id))?)
        .map(Json)
}

/// Add or replace an enrollment entry.
///
/// Idempotent.
#[umbel_macros::route(
    put,
    path = "/api/v1/sites/{name}/enrollments/{user_id}",
    permission = Scoped(Enrollments, Write),
    audit = ("enrollment", "change"),
    operation_id = "putEnrollment",
    tag = "enrollments",
    params(SitePath, EntryPath, ListNameParams),
    request_body = Enrollment,
    responses(
        (status = 200, description = "The entry was replaced, or was already up to date", body = EnrollmentsChanged),
        (status = 201, description = "The entry was added", body = EnrollmentsChanged),
        WriteErrors,
    )
)]
pub(super) async fn put(
    list: SiteList,
    PathParams(EntryPath { user_id }): PathParams<EntryPath>,
    headers: HeaderMap,
    body: Bytes,
) -> Result<Response, Problem> {
    validate_id("path:user_id", &user_id)?;
    let mut enrollment: Enrollment = body::parse_body_exact(&headers, &body)?;
    if !enrollment.user_id.is_empty() && enrollment.user_id != user_id {
        return Err(Problem::invalid(
            "#/user_id",
            "invalid",
            "`user_id` differs from the ID in the path",
        ));
    }

    enrollment.user_id.clone_from(&user_id);
    let entry = enrollment.into_entry(&list.id.name, "#")?;
    let (audit_change, result) = commit(list, &headers, [(user_id, Some(entry))].into()).await?;

    let status = if result.added.is_empty() {
        StatusCode::OK
    } else {
        StatusCode::CREATED
    };
    Ok((status, audit_change, Json(result)).into_response())
}

/// Remove an enrollment entry.
///
/// Devices remove it at their next sync.
#[umbel_macros::route(
    delete,
    path = "/api/v1/sites/{name}/enrollments/{user_id}",
    permission = Scoped(Enrollments, Delete),
    audit = ("enrollment", "delete"),
    operation_id = "deleteEnrollment",
    tag = "enrollments",
    params(SitePath, EntryPath, ListNameParams),
    responses(
        (status = 204, description = "The entry was removed"),
        WriteErrors,
    )
)]
pub(super) async fn delete(
    list: SiteList,
    PathParams(EntryPath { user_id }): PathParams<EntryPath>,
    headers: HeaderMap,
) -> Result<Response, Problem> {
    let (audit_change, result) = commit(list, &headers, [(user_id.clone(), None)].into()).await?;
    if result.removed.is_empty() {
        return Err(Problem::not_found("enrollment", &user_id));
    }
    Ok((audit_change, StatusCode::NO_CONTENT).into_response())
}

/// Applies the changes. The audit log gets only the IDs, never the contents.
async fn commit(
    list: SiteList,
    headers: &HeaderMap,
    entries: BTreeMap<String, Option<Entry>>,
) -> Result<(Extension<Change>, EnrollmentsChanged), Problem> {
    if headers.contains_key(header::IF_MATCH) || headers.contains_key(header::IF_NONE_MATCH) {
        return Err(
            Problem::new(Kind::PreconditionFailed).with_detail("list entries have no ETags")
        );
    }

    let Changed {
        version,
        added,
        replaced,
        removed,
    } = lists::change(&list.lists, &list.principal, &list.id, entries).await?;

    let is_unchanged = added.is_empty() && replaced.is_empty() && removed.is_empty();
    let result = EnrollmentsChanged {
        list: list.id.name,
        sync_version: version,
        added,
        replaced,
        removed,
    };
    let audit_change = if is_unchanged {
        Change::Nothing
    } else {
        Change::created(&body::to_fields(&result))
    };
    Ok((Extension(audit_change), result))
}
