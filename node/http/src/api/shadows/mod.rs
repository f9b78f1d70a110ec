//! Shadow endpoints. `umbel-core` implements merge, delta and versioning. This module converts
//! between REST resources and its requests and replies.

pub(crate) mod contract;
mod history;
pub(crate) mod model;
mod reply;
mod undo;
mod update;

use std::time::Duration;

use axum::{
    Extension, Json,
    extract::State,
    http::{HeaderMap, StatusCode, header},
    response::{IntoResponse, Response},
};
use bytes::Bytes;
use serde::{Deserialize, de::DeserializeOwned};
use serde_json::value::RawValue;
use tokio::time::timeout;
use umbel_actors::caller;
use umbel_core::{
    changes::{Author, AuthorKind},
    ids::{DeviceId, ShadowName},
    json::{Json as Value, JsonObject},
    policy::EndUserPolicy,
    shadow::{self, Origin, Request, ShadowKind, Verb},
};
use umbel_services::{
    customers::sender_name,
    devices::{CLASSIC, ShadowCleanup},
};

use self::{
    model::{Shadow, ShadowSections, ShadowViolation, ShadowWritten, Shadows},
    reply::decode_reply,
    update::{find_invalid_field, replacement, update_payload},
};
use super::{
    Context, body,
    input::{
        Consistency, DevicePath, IfMatchHeader, IfNoneMatchHeader, Paging, Parameters, PathParams,
        ShadowPath,
    },
    openapi::problems::{DeviceErrors, WriteErrors},
    routes::{Route, routes},
};
use crate::{
    audit::Change,
    etag::{self, Preconditions},
    limits::PAGE_MAX,
    problem::{Kind, Problem},
};

/// How long a device's stale read waits for the shard owner before it uses a replica.
const OWNER_TIMEOUT: Duration = Duration::from_millis(250);

/// Maximum attempts under concurrent modification.
const ATTEMPTS: usize = 3;

pub(super) fn routes() -> Vec<Route> {
    routes![
        list,
        get,
        put,
        patch,
        delete,
        history::versions,
        history::delete,
        history::revert,
        undo::undo,
        contract::get
    ]
}

/// A document from the shadow service. Its sections stay raw, because a number may exceed the
/// precision of any Rust type.
#[derive(Deserialize)]
struct ShadowReply {
    version: u64,
    #[serde(default)]
    state: Sections,
    metadata: Option<Box<RawValue>>,
}

/// The relevant part of a write's reply. The rest echoes the request, including nulls.
#[derive(Deserialize)]
struct WriteReply {
    version: u64,
    warning: Option<ShadowViolation>,
}

#[derive(Default, Deserialize)]
struct Sections {
    desired: Option<Box<RawValue>>,
    reported: Option<Box<RawValue>>,
    delta: Option<Box<RawValue>>,
}

/// The shadow service omits an empty section, but the API returns `{}`.
fn section_or_empty(section: Option<Box<RawValue>>) -> Box<RawValue> {
    section
        .unwrap_or_else(|| RawValue::from_string("{}".to_owned()).expect("an empty object is JSON"))
}

/// List the shadow names of a device.
///
/// The list is empty for an unknown device.
#[umbel_macros::route(
    get,
    path = "/api/v1/devices/{id}/shadows",
    permission = Device(Shadows, Read),
    end_user,
    open_to_network,
    operation_id = "listShadows",
    tag = "shadows",
    params(DevicePath, Paging),
    responses(
        (status = 200, description = "A page of names", body = Shadows,
            headers(("Link" = String, description = "The next page, `rel=\"next\"`"))),
        DeviceErrors
    )
)]
pub(super) async fn list(
    State(context): State<Context>,
    viewer: crate::auth::Viewer,
    PathParams(DevicePath { id }): PathParams<DevicePath>,
    parameters: Parameters,
) -> Result<Response, Problem> {
    parameters.reject_repeats()?;
    let limit = parameters.limit()?;
    let after = parameters.parse_cursor(|key| ShadowName::parse(key).ok())?;

    let classic_path = classic_shadow_path(id);
    let includes_classic = after.is_none() && read(&context, &classic_path).await?.is_some();
    // After a page that ended with the classic shadow, continue with the first named one.
    let after = after.filter(|name| *name != classic_path.name);
    let named_limit = limit - usize::from(includes_classic);
    let page = context
        .services
        .devices
        .named_shadows(&classic_path.id, after, named_limit.max(1))
        .await?;

    let (mut items, next) = if named_limit == 0 {
        let has_more = !page.names.is_empty();
        (Vec::new(), has_more.then(|| classic_path.name.clone()))
    } else {
        (page.names, page.next)
    };
    if includes_classic {
        items.insert(0, classic_path.name);
    }
    if viewer.0.is_some() {
        let configurations = context.services.devices.configurations();
        let config_shadow = configurations.delivery().shadow.as_ref();
        items.retain(|name| !EndUserPolicy::hides_shadow(name.as_str(), config_shadow));
    }

    let next = next.as_ref().map(ShadowName::as_str);
    Ok(parameters.page(next, |next| Shadows {
        items: items.into_iter().map(String::from).collect(),
        next,
    }))
}

/// Get a shadow and its delta.
#[umbel_macros::route(
    get,
    path = "/api/v1/devices/{id}/shadows/{name}",
    permission = Device(Shadows, Read),
    end_user,
    open_to_network,
    operation_id = "getShadow",
    tag = "shadows",
    params(
        ShadowPath,
        Consistency,
        IfNoneMatchHeader
    ),
    responses(
        (status = 200, description = "The shadow", body = Shadow,
            headers(("ETag" = String, description = "The shadow version"))),
        (status = 304, description = "Not modified"),
        DeviceErrors
    )
)]
pub(super) async fn get(
    State(context): State<Context>,
    PathParams(path): PathParams<ShadowPath>,
    parameters: Parameters,
    headers: HeaderMap,
) -> Result<Response, Problem> {
    let allow_stale = parameters.may_be_stale()?;
    let conditions = Preconditions::read(&headers)?;
    let reply = if allow_stale {
        read_stale(&context, &path).await?
    } else {
        read(&context, &path).await?
    };
    let reply = reply.ok_or_else(|| shadow_not_found(&path))?;

    let etag_header = (header::ETAG, etag::for_version(reply.version));
    if conditions
        .if_none_match
        .is_some_and(|condition| condition.holds(Some(reply.version)))
    {
        return Ok((StatusCode::NOT_MODIFIED, [etag_header]).into_response());
    }

    let shadow = Shadow {
        device: path.id.into(),
        name: path.name.into(),
        version: reply.version,
        desired: section_or_empty(reply.state.desired),
        reported: section_or_empty(reply.state.reported),
        delta: section_or_empty(reply.state.delta),
        metadata: section_or_empty(reply.metadata),
    };
    Ok(([etag_header], Json(shadow)).into_response())
}

/// Update a shadow.
///
/// Merges the body into `desired`, `reported` or both. Creates the shadow if it does not exist.
#[umbel_macros::route(
    patch,
    path = "/api/v1/devices/{id}/shadows/{name}",
    permission = Device(Shadows, Write),
    end_user,
    audit = ("shadow", "change"),
    open_to_network,
    operation_id = "patchShadow",
    tag = "shadows",
    params(
        ShadowPath,
        IfMatchHeader
    ),
    request_body(content = ShadowSections, content_type = "application/merge-patch+json"),
    responses(
        (status = 200, description = "The shadow was updated", body = ShadowWritten,
            headers(("ETag" = String, description = "The new version"))),
        WriteErrors
    )
)]
pub(super) async fn patch(
    State(context): State<Context>,
    PathParams(path): PathParams<ShadowPath>,
    viewer: crate::auth::Viewer,
    headers: HeaderMap,
    body: Bytes,
) -> Result<Response, Problem> {
    let conditions = Preconditions::read(&headers)?;
    let state = body::object(&headers, &body, body::MERGE_PATCH)?;

    let current = read(&context, &path).await?;
    let version = current.as_ref().map(|current| current.version);
    conditions.check(version)?;
    let version = version.filter(|_| !conditions.is_empty());

    let before = current.map(sections).transpose()?;
    let change = Change::patched(before.as_ref(), &state);
    let reply = write(&context, &path, state, version).await?;

    // For staff, a command is the way to reach such a device, as in release 0.4.
    if let Some(end_user) = viewer.0
        && path.shadow() == ShadowKind::Classic
    {
        let desired = before
            .as_ref()
            .and_then(|before| before.get("desired")?.as_object());
        let desired = desired.cloned().unwrap_or_default();
        let sender = sender_name(&end_user.customer);
        Box::pin(history::send_commands(&context, &path, &desired, &sender)).await?;
    }

    Ok((
        Extension(change),
        write_response(StatusCode::OK, path, reply),
    )
        .into_response())
}

/// Replace a shadow.
///
/// Replaces both `desired` and `reported`. Fields that the body omits are removed.
#[umbel_macros::route(
    put,
    path = "/api/v1/devices/{id}/shadows/{name}",
    permission = Device(Shadows, Write),
    audit = ("shadow", "change"),
    open_to_network,
    operation_id = "putShadow",
    tag = "shadows",
    params(
        ShadowPath,
        IfMatchHeader,
        IfNoneMatchHeader
    ),
    request_body = ShadowSections,
    responses(
        (status = 200, description = "The shadow was replaced", body = ShadowWritten,
            headers(("ETag" = String, description = "The new version"))),
        (status = 201, description = "The shadow was created", body = ShadowWritten,
            headers(("ETag" = String, description = "The new version"))),
        WriteErrors
    )
)]
pub(super) async fn put(
    State(context): State<Context>,
    PathParams(path): PathParams<ShadowPath>,
    headers: HeaderMap,
    body: Bytes,
) -> Result<Response, Problem> {
    let conditions = Preconditions::read(&headers)?;
    let new_state = body::object(&headers, &body, body::JSON)?;

    for attempt in 0..ATTEMPTS {
        let current = read(&context, &path).await?;
        let version = current.as_ref().map(|current| current.version);
        conditions.check(version)?;

        let status = if version.is_some() {
            StatusCode::OK
        } else {
            StatusCode::CREATED
        };
        // Version 0 means "never written". A deleted shadow keeps a hidden version, so if there is
        // still no shadow after one conflict, write unconditionally.
        let version = version.or_else(|| (attempt == 0).then_some(0));

        let before = current.map(sections).transpose()?;
        let state = replacement(before.as_ref(), &new_state);
        let change = Change::patched(before.as_ref(), &state);
        match write(&context, &path, state, version).await {
            Ok(reply) => {
                return Ok((Extension(change), write_response(status, path, reply)).into_response());
            },
            Err(problem) if problem.kind == Kind::PreconditionFailed => {},
            Err(problem) => return Err(problem),
        }
    }

    Err(Problem::new(Kind::Conflict)
        .with_detail("concurrent requests keep changing this shadow: retry"))
}

/// Delete a shadow.
///
/// If the shadow is created again within 48 hours, its version number continues.
#[umbel_macros::route(
    delete,
    path = "/api/v1/devices/{id}/shadows/{name}",
    permission = Device(Shadows, Delete),
    audit = ("shadow", "delete"),
    open_to_network,
    operation_id = "deleteShadow",
    tag = "shadows",
    params(
        ShadowPath,
        IfMatchHeader
    ),
    responses((status = 204, description = "Deleted"), WriteErrors)
)]
pub(super) async fn delete(
    State(context): State<Context>,
    PathParams(path): PathParams<ShadowPath>,
    headers: HeaderMap,
) -> Result<Response, Problem> {
    let conditions = Preconditions::read(&headers)?;
    let mut payload = Bytes::new();
    let current = read(&context, &path).await?;
    let version = current.as_ref().map(|current| current.version);
    conditions.check(version)?;

    // Do not delete data that was written since the read.
    if let Some(version) = version.filter(|_| !conditions.is_empty()) {
        payload = format!(r#"{{"version":{version}}}"#).into();
    }
    let WriteReply { .. } = call_shadow(&context, &path, Verb::Delete, payload).await?;

    let before = current.map(sections).transpose()?;
    let change = Change::deleted(&before.unwrap_or_default());
    Ok((StatusCode::NO_CONTENT, Extension(change)).into_response())
}

/// Deletes every shadow of a device and returns their number.
pub(super) async fn delete_all(
    context: &Context,
    cleanup: ShadowCleanup<'_>,
) -> Result<usize, Problem> {
    let id = cleanup.device();
    let mut names = vec![classic_shadow_path(id.clone()).name];
    let mut deleted_count = 0;
    let mut after = None;

    loop {
        for name in names {
            let path = ShadowPath {
                id: id.clone(),
                name,
            };
            match call_shadow(context, &path, Verb::Delete, Bytes::new()).await {
                Ok(WriteReply { .. }) => deleted_count += 1,
                Err(problem) if problem.kind == Kind::NotFound => {},
                Err(problem) => return Err(problem),
            }
        }

        let page = context
            .services
            .devices
            .named_shadows(id, after, PAGE_MAX)
            .await?;
        if page.names.is_empty() {
            return Ok(deleted_count);
        }
        names = page.names;
        // Make a single pass, even if the device keeps creating shadows.
        after = names.last().cloned();
    }
}

/// Merges `reported` into the `reported` section of a named shadow.
pub(super) async fn report(
    context: &Context,
    id: &DeviceId,
    name: ShadowName,
    reported: JsonObject,
) -> Result<(), Problem> {
    let id = id.clone();
    let result = write(
        context,
        &ShadowPath { id, name },
        reported_state(reported),
        None,
    )
    .await;
    result.map(drop)
}

/// Checks that an empty shadow would accept the [`report`]. Writes nothing.
pub(super) fn validate_report(
    context: &Context,
    id: &DeviceId,
    name: ShadowName,
    reported: JsonObject,
) -> Result<(), Problem> {
    let path = ShadowPath {
        id: id.clone(),
        name,
    };
    let payload = update_payload(reported_state(reported), None);
    let request = shadow_request(&path, Verb::Update, payload);

    let limits = context.services.fleet.local().shadow_limits();
    let now = context.services.clock.wall();
    let outcome = shadow::handle(id, &shadow::Shadow::default(), &request, now, &limits);
    decode_reply::<WriteReply>(outcome.reply, &path).map(drop)
}

fn reported_state(reported: JsonObject) -> JsonObject {
    JsonObject::from_iter([("reported".into(), Value::Object(reported))])
}

fn classic_shadow_path(id: DeviceId) -> ShadowPath {
    let name = ShadowName::parse(CLASSIC).expect("the classic shadow's name is valid");
    ShadowPath { id, name }
}

/// Returns the `desired` and `reported` sections.
fn sections(reply: ShadowReply) -> Result<JsonObject, Problem> {
    let state = reply.state;
    let mut sections = JsonObject::default();
    for (name, section) in [("desired", state.desired), ("reported", state.reported)] {
        if let Some(section) = section {
            sections.insert(name, body::read(section.get().as_bytes())?);
        }
    }
    Ok(sections)
}

async fn read(context: &Context, path: &ShadowPath) -> Result<Option<ShadowReply>, Problem> {
    not_found_to_none(call_shadow(context, path, Verb::Get, Bytes::new()).await)
}

async fn read_stale(context: &Context, path: &ShadowPath) -> Result<Option<ShadowReply>, Problem> {
    // Only the shard owner can record a device's own request in `last_seen`.
    if caller::author() == Some(Author::new(AuthorKind::Device, path.id.as_str()))
        && let Ok(Ok(reply)) = timeout(OWNER_TIMEOUT, Box::pin(read(context, path))).await
    {
        return Ok(reply);
    }

    let request = shadow_request(path, Verb::Get, Bytes::new());
    let reply = context
        .services
        .fleet
        .shadow_stale(&path.id, request)
        .await?;
    not_found_to_none(decode_reply(reply, path))
}

fn not_found_to_none<T>(result: Result<T, Problem>) -> Result<Option<T>, Problem> {
    match result {
        Ok(value) => Ok(Some(value)),
        Err(problem) if problem.kind == Kind::NotFound => Ok(None),
        Err(problem) => Err(problem),
    }
}

async fn write(
    context: &Context,
    path: &ShadowPath,
    state: JsonObject,
    if_version: Option<u64>,
) -> Result<WriteReply, Problem> {
    let invalid_field = find_invalid_field(&state);
    let payload = update_payload(state, if_version);
    let result = call_shadow(context, path, Verb::Update, payload).await;
    result.map_err(|mut problem: Problem| {
        for (error, pointer) in problem.errors.iter_mut().zip(invalid_field) {
            error.pointer = pointer;
        }
        problem
    })
}

async fn call_shadow<T: DeserializeOwned>(
    context: &Context,
    path: &ShadowPath,
    verb: Verb,
    payload: Bytes,
) -> Result<T, Problem> {
    let request = shadow_request(path, verb, payload);
    decode_reply(
        context.services.devices.shadow(&path.id, request).await?,
        path,
    )
}

fn shadow_request(path: &ShadowPath, verb: Verb, payload: Bytes) -> Request {
    Request {
        shadow: path.shadow(),
        verb,
        payload,
        origin: Origin::Http,
    }
}

fn write_response(status: StatusCode, path: ShadowPath, reply: WriteReply) -> Response {
    let WriteReply { version, warning } = reply;
    let body = ShadowWritten {
        device: path.id.into(),
        name: path.name.into(),
        version,
        warning,
    };
    (
        status,
        [(header::ETAG, etag::for_version(version))],
        Json(body),
    )
        .into_response()
}

fn shadow_not_found(path: &ShadowPath) -> Problem {
    Problem::not_found("shadow", path.name.as_str())
}
