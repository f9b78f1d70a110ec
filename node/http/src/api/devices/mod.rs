//! Endpoints for the device registry and presence.

mod admission;
pub(super) mod binding;
pub(super) mod count_model;
pub(super) mod counts;
pub(super) mod fields;
pub(super) mod filter;
pub(super) mod heartbeat;
pub(super) mod inventory;
pub(super) mod list;
pub(super) mod map;
pub(crate) mod model;
pub(super) mod quarantine;

use std::sync::Arc;

use axum::{
    Extension, Json,
    extract::State,
    http::{HeaderMap, StatusCode, header},
    response::{IntoResponse, Response},
};
use bytes::Bytes;
use umbel_actors::{DeviceView, EditError};
use umbel_core::{
    device::{Attributes, ENROLLMENT_ATTRIBUTE},
    ids::DeviceId,
    json::escape_token,
    json::{Json as Value, JsonObject},
};
use umbel_services::{
    access::{Grantor, Principal},
    devices::{
        DeviceWrite, RetainedCleanup, ShadowCleanup, contention_problem, ensure_listed, is_race,
    },
    history::ErasureAccess,
};

use self::{
    admission::validate_patch,
    model::{Device, LastHeartbeat, Registration},
};
use super::{
    Context, body,
    history::erasure,
    input::{DevicePath, IfMatchHeader, IfNoneMatchHeader, Parameters, PathParams},
    openapi::problems::{DeviceErrors, WriteErrors},
    routes::{Route, routes},
    shadows,
    streams::model::{latest_states, latest_values},
};
use crate::{
    audit::Change,
    auth::AuthContext,
    etag::{self, Preconditions},
    problem::{Kind, Problem},
};

/// Maximum attempts under concurrent modification.
const ATTEMPTS: usize = 3;

pub(super) fn routes() -> Vec<Route> {
    routes![
        list::list,
        counts::count,
        counts::counts,
        get,
        put,
        patch,
        delete,
        binding::get,
        binding::replace,
        fields::list,
        map::get,
        heartbeat::send,
        quarantine::list,
        quarantine::release
    ]
}

/// Options for deleting a device.
#[derive(umbel_macros::FromQuery, utoipa::IntoParams)]
#[into_params(parameter_in = Query)]
struct DeleteDeviceParams {
    /// Whether to delete the device's shadows too.
    #[param(required = false, default = false)]
    shadows: bool,
    /// Whether to also delete the retained messages that count against the device's quota.
    #[param(required = false, default = false)]
    retained: bool,
    /// Whether to also erase the device's history, as `DELETE /api/v1/devices/{id}/history` does.
    #[param(required = false, default = false)]
    history: bool,
}

/// Get a device and its presence.
#[umbel_macros::route(
    get,
    path = "/api/v1/devices/{id}",
    permission = Device(Devices, Read),
    end_user,
    open_to_network,
    operation_id = "getDevice",
    tag = "devices",
    params(DevicePath, IfNoneMatchHeader),
    responses(
        (status = 200, description = "The device", body = Device,
            headers(("ETag" = String, description = "The revision of the attributes"))),
        (status = 304, description = "The attributes have not changed. The ETag does not cover presence"),
        DeviceErrors
    )
)]
pub(super) async fn get(
    State(context): State<Context>,
    Extension(caller): Extension<Principal>,
    PathParams(DevicePath { id }): PathParams<DevicePath>,
    headers: HeaderMap,
) -> Result<Response, Problem> {
    let conditions = Preconditions::read(&headers)?;
    let device = context
        .services
        .devices
        .get(&id)
        .await?
        .ok_or_else(|| device_not_found(&id))?;
    if conditions
        .if_none_match
        .is_some_and(|condition| condition.holds(Some(device.record.revision)))
    {
        let etag_header = (header::ETAG, etag::for_version(device.record.revision));
        return Ok((StatusCode::NOT_MODIFIED, [etag_header]).into_response());
    }

    // Return the record even if these lookups fail.
    let (heartbeat, latest_metrics, states) = tokio::join!(
        context.services.fleet.last_heartbeat_payload(&id),
        context.services.fleet.latest(&id),
        context.services.fleet.latest_states(&id)
    );
    let failed_lookups = [
        heartbeat.is_err().then_some("heartbeat"),
        (latest_metrics.is_err() || states.is_err()).then_some("metrics"),
    ];

    let body = Device {
        unavailable: failed_lookups.into_iter().flatten().collect(),
        // It often has the device's address.
        heartbeat: heartbeat
            .unwrap_or_default()
            .filter(|_| caller.customer().is_none())
            .and_then(LastHeartbeat::new),
        metrics: latest_values(latest_metrics.unwrap_or_default()),
        states: latest_states(states.unwrap_or_default()),
        ..describe(&context, &caller, &device)
    };
    let etag_header = (header::ETAG, etag::for_version(device.record.revision));
    Ok(([etag_header], Json(body)).into_response())
}

/// Create a device or replace its attributes.
///
/// You can create a device before it first connects.
#[umbel_macros::route(
    put,
    path = "/api/v1/devices/{id}",
    permission = DeviceOrNew(Devices, Write),
    audit = ("device", "change"),
    open_to_network,
    operation_id = "putDevice",
    tag = "devices",
    params(
        DevicePath,
        IfMatchHeader,
        IfNoneMatchHeader
    ),
    request_body = Registration,
    responses(
        (status = 200, description = "The attributes were replaced", body = Device,
            headers(("ETag" = String, description = "The revision of the attributes"))),
        (status = 201, description = "The device was created", body = Device,
            headers(("ETag" = String, description = "The revision of the attributes"))),
        WriteErrors
    )
)]
pub(super) async fn put(
    State(context): State<Context>,
    Extension(caller): Extension<Principal>,
    PathParams(DevicePath { id }): PathParams<DevicePath>,
    headers: HeaderMap,
    body: Bytes,
) -> Result<Response, Problem> {
    let conditions = Preconditions::read(&headers)?;
    let registration: Registration = body::parse_body(&headers, &body)?;
    validate_fields(&body::to_fields(&registration))?;

    for _ in 0..ATTEMPTS {
        let current = context.services.devices.get(&id).await?;
        conditions.check(current.as_ref().map(|device| device.record.revision))?;
        let new_attributes = Attributes::default()
            .patched(&body::bytes(&registration))
            .ok();
        let write = DeviceWrite::authorize(
            &context.services,
            &caller,
            &id,
            current.as_ref(),
            new_attributes.as_ref(),
        )
        .await?;
        let new_fields = body::to_fields(&registration);
        let old_fields = current.as_ref().map_or_default(registration_fields);
        validate_patch(&context.services, &old_fields, &new_fields)?;

        // Audit the write as a creation if the device is not registered yet.
        let registered = current.as_ref().filter(|device| device.record.listed);
        let change = Change::replaced(registered.map(registration_fields).as_ref(), &new_fields);

        let (status, result) = match current {
            None => (StatusCode::CREATED, write.create(body.clone()).await),
            Some(device) => {
                let result = write.patch(replacement_patch(&device, &registration)).await;
                (
                    StatusCode::OK,
                    ensure_listed(&context.services, &id, result).await,
                )
            },
        };
        match result {
            Ok(device) => {
                return Ok((Extension(change), device_response(status, &device)).into_response());
            },
            Err(error) if is_race(&error) => {},
            Err(error) => return Err(error.into()),
        }
    }
    Err(contention_problem().into())
}

/// Update the attributes of a device.
///
/// The body is a JSON merge patch (RFC 7396): `null` removes a field, and an array replaces the whole array.
#[umbel_macros::route(
    patch,
    path = "/api/v1/devices/{id}",
    permission = Device(Devices, Write),
    audit = ("device", "change"),
    open_to_network,
    operation_id = "patchDevice",
    tag = "devices",
    params(
        DevicePath,
        IfMatchHeader
    ),
    request_body(
        content = Registration,
        content_type = "application/merge-patch+json"
    ),
    responses(
        (status = 200, description = "The attributes were updated", body = Device,
            headers(("ETag" = String, description = "The revision of the attributes"))),
        WriteErrors
    )
)]
pub(super) async fn patch(
    State(context): State<Context>,
    Extension(caller): Extension<Principal>,
    PathParams(DevicePath { id }): PathParams<DevicePath>,
    headers: HeaderMap,
    body: Bytes,
) -> Result<Response, Problem> {
    let conditions = Preconditions::read(&headers)?;
    let patch = body::object(&headers, &body, body::MERGE_PATCH)?;
    validate_fields(&patch)?;

    for _ in 0..ATTEMPTS {
        let (revision, old_fields) = check_preconditions(&context, &id, &conditions).await?;
        validate_patch(&context.services, &old_fields, &patch)?;
        let write =
            DeviceWrite::authorize_patch(&context.services, &caller, &id, &body, revision).await?;

        match write.patch(body.clone()).await {
            Ok(device) => {
                let change = Change::patched(Some(&old_fields), &patch);
                return Ok(
                    (Extension(change), device_response(StatusCode::OK, &device)).into_response(),
                );
            },
            Err(EditError::NotFound) => return Err(device_not_found(&id)),
            Err(error) if is_race(&error) => {},
            Err(error) => return Err(error.into()),
        }
    }
    Err(contention_problem().into())
}

/// Delete a device.
///
/// Deletes its record, session and attributes, and disconnects it. The device can reconnect unless admission is limited to
/// registered devices. As in AWS, its shadows are kept by default. `shadows=true` deletes them too, even if the device was
/// deleted earlier. `retained=true` does the same for its retained messages, and `history=true` for its history.
#[umbel_macros::route(
    delete,
    path = "/api/v1/devices/{id}",
    permission = Device(Devices, Delete),
    audit = ("device", "delete"),
    open_to_network,
    operation_id = "deleteDevice",
    tag = "devices",
    params(
        DevicePath,
        IfMatchHeader,
        DeleteDeviceParams
    ),
    responses((status = 204, description = "The device was deleted"), WriteErrors)
)]
pub(super) async fn delete(
    State(context): State<Context>,
    Extension(caller): Extension<Principal>,
    Extension(auth): Extension<AuthContext>,
    PathParams(DevicePath { id }): PathParams<DevicePath>,
    parameters: Parameters,
    headers: HeaderMap,
) -> Result<Response, Problem> {
    parameters.reject_repeats()?;
    let query: DeleteDeviceParams = parameters.parse()?;

    let grantor = Grantor::new(&context.services, &caller.permissions);
    grantor.check_deletion(&id).await?;
    let shadows = if query.shadows {
        Some(ShadowCleanup::authorize(grantor, &id).await?)
    } else {
        None
    };
    let retained = if query.retained {
        Some(RetainedCleanup::authorize(grantor, &id).await?)
    } else {
        None
    };
    let erasure_access = query
        .history
        .then(|| erasure::authorize(&auth))
        .transpose()?;
    if erasure_access.is_some() {
        context.services.history.erasures.ensure_available().await?;
    }

    let with_leftovers = query.shadows || query.retained || query.history;
    let conditions = Preconditions::read(&headers)?;
    for _ in 0..ATTEMPTS {
        let (revision, old_fields) = match check_preconditions(&context, &id, &conditions).await {
            // A deleted device may still have shadows, retained messages or history.
            Err(problem) if problem.kind == Kind::NotFound && with_leftovers => Default::default(),
            result => result?,
        };

        match context.services.devices.delete(&id, revision).await {
            Ok(()) => {
                let cleanup =
                    delete_leftovers(&context, &id, shadows, retained, erasure_access).await;
                let response = cleanup.map(|_count| StatusCode::NO_CONTENT).into_response();
                return Ok((Extension(Change::deleted(&old_fields)), response).into_response());
            },
            Err(EditError::NotFound) if with_leftovers => {
                let deleted_shadows =
                    delete_leftovers(&context, &id, shadows, retained, erasure_access).await?;
                return if deleted_shadows > 0 || query.retained || query.history {
                    Ok(StatusCode::NO_CONTENT.into_response())
                } else {
                    Err(device_not_found(&id))
                };
            },
            Err(EditError::NotFound) => return Err(device_not_found(&id)),
            Err(error) if is_race(&error) => {},
            Err(error) => return Err(error.into()),
        }
    }
    Err(contention_problem().into())
}

/// Deletes the shadows, the retained messages and the history of a device, as far as requested. Returns the number of shadows.
async fn delete_leftovers(
    context: &Context,
    id: &DeviceId,
    shadows: Option<ShadowCleanup<'_>>,
    retained: Option<RetainedCleanup<'_>>,
    erasure_access: Option<ErasureAccess>,
) -> Result<usize, Problem> {
    if let Some(cleanup) = retained {
        cleanup.execute(&context.services).await?;
    }

    let deleted_shadows = match shadows {
        Some(cleanup) => shadows::delete_all(context, cleanup).await?,
        None => 0,
    };

    // The deletions above add entries to the history.
    if let Some(access) = erasure_access {
        let erased = Box::pin(context.services.history.erasures.erase(access, id)).await;
        erased.map_err(|_error| {
            let detail = "the device is deleted, but its history may remain: repeat the request when every shard has a leader";
            Problem::new(Kind::OutcomeUnknown).with_detail(detail)
        })?;
    }
    Ok(deleted_shadows)
}

/// Validates each field separately to locate an error, because the registry validates a patch as a
/// whole.
pub(super) fn validate_fields(patch: &JsonObject) -> Result<(), Problem> {
    let validate = |pointer: String, patch: JsonObject| {
        let patch = Bytes::from(body::text(patch));
        let result = Attributes::default().patched(&patch);
        result.map_err(|error| Problem::invalid(pointer, "invalid", error.to_string()))
    };
    let single_field =
        |name: &Arc<str>, value: &Value| JsonObject::from_iter([(Arc::clone(name), value.clone())]);

    for (name, value) in patch.iter() {
        let pointer = format!("#/{}", escape_token(name));
        if let Value::Object(entries) = value {
            for (entry, value) in entries.iter() {
                let pointer = format!("{pointer}/{}", escape_token(entry));
                let nested = Value::Object(single_field(entry, value));
                validate(pointer, single_field(name, &nested))?;
            }
        }
        validate(pointer, single_field(name, value))?;
    }
    Ok(())
}

/// Checks the preconditions. Returns the revision for a conditional write, and the current
/// attributes.
async fn check_preconditions(
    context: &Context,
    id: &DeviceId,
    conditions: &Preconditions,
) -> Result<(Option<u64>, JsonObject), Problem> {
    let device = context.services.devices.get(id).await?;
    let revision = device.as_ref().map(|device| device.record.revision);
    conditions.check(revision)?;
    // `If-None-Match` can succeed for a missing device, but changing it is still 404.
    let device = device.ok_or_else(|| device_not_found(id))?;
    let revision = revision.filter(|_| !conditions.is_empty());
    Ok((revision, registration_fields(&device)))
}

/// Returns the user-defined attributes of a device.
fn registration_fields(device: &DeviceView) -> JsonObject {
    body::to_fields(&Registration::from(&device.record.attributes))
}

/// Builds the patch that replaces a device's attributes. The system-managed enrollment attribute is
/// kept unless the request names it.
fn replacement_patch(device: &DeviceView, registration: &Registration) -> Bytes {
    let mut registration = registration.clone();
    if let Some(enrollment) = device.record.attributes.free_form.get(ENROLLMENT_ATTRIBUTE) {
        let attributes = registration
            .attributes
            .entry(ENROLLMENT_ATTRIBUTE.to_owned());
        attributes.or_insert_with(|| enrollment.clone());
    }
    let patch = JsonObject::replacement_patch(
        &registration_fields(device),
        &body::to_fields(&registration),
    );
    body::text(patch).into()
}

fn describe(context: &Context, caller: &Principal, device: &DeviceView) -> Device {
    match caller.customer() {
        Some(customer) => Device::for_end_user(device, customer),
        None => with_blocked_until(context, device),
    }
}

fn with_blocked_until(context: &Context, device: &DeviceView) -> Device {
    let certificates = &context.services.certificates;
    let blocked_until = device
        .id
        .as_device()
        .and_then(|id| certificates.blocked_until(&id));
    Device {
        blocked_until: blocked_until.map(Into::into),
        ..Device::from(device)
    }
}

fn device_response(status: StatusCode, device: &DeviceView) -> Response {
    let tag = etag::for_version(device.record.revision);
    (status, [(header::ETAG, tag)], Json(Device::from(device))).into_response()
}

fn device_not_found(id: &DeviceId) -> Problem {
    Problem::not_found("device", id.as_str())
}
