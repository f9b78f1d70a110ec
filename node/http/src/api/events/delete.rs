//! Deletes one event, the events of a device, or all data of a person.

use axum::{
    Extension, Json,
    extract::State,
    response::{IntoResponse, Response},
};
use serde::{Deserialize, Serialize};
use umbel_core::{
    access::{AccessScope, Area, Verb},
    events::Filter,
    ids::PersonId,
};
use umbel_services::{
    access::Scope,
    lists::lists_with_entry,
    sites::{PendingDeletion, PersonDeletion},
};
use utoipa::ToSchema;

use super::{EventPath, events, find_event};
use crate::{
    api::{
        Context, body,
        input::{DevicePath, Parameters, PathParams},
        openapi::problems::{CommonErrors, DeviceErrors},
    },
    audit::Change,
    auth::AuthContext,
    problem::Problem,
};

/// The path of a person.
#[derive(Deserialize, utoipa::IntoParams)]
#[into_params(parameter_in = Path)]
pub(super) struct PersonPath {
    /// The person ID used in events and enrollments.
    #[param(value_type = String, min_length = 1, max_length = 128, example = "EMP-20417")]
    person: PersonId,
}

#[derive(umbel_macros::FromQuery, utoipa::IntoParams)]
#[into_params(parameter_in = Query)]
struct DryRunParams {
    /// Count without deleting anything.
    #[param(required = false, default = false)]
    dry_run: bool,
}

/// The result of a deletion.
#[derive(Serialize, ToSchema)]
struct EventsDeleted {
    /// Number of deleted events.
    events: u64,
    /// Number of deleted pictures and recordings. Umbel no longer serves them.
    attachments: u64,
    /// Number of deleted enrollment entries.
    enrollments: u64,
    /// Nodes that could not delete their files yet. They delete them as soon as they can.
    pending_nodes: Vec<u64>,
    /// Edge sites that have not confirmed the deletion yet. Repeat the request with `dry_run` to check again. Absent if there are none.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    #[schema(required = false)]
    pending_sites: Vec<String>,
    /// At an edge site: `true` until the cloud confirms that it deleted its copies of the events. Absent otherwise.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    #[schema(required = false)]
    pending_cloud: bool,
}

/// `enrollments` has the number of entries that the caller removed, and the sites whose lists it may change.
async fn delete(
    context: &Context,
    scope: &Scope,
    filter: Filter,
    is_dry_run: bool,
    enrollment_count: u64,
    enrollment_scope: AccessScope,
) -> Result<Response, Problem> {
    let events = events(context);
    let deleted = events
        .delete_where(scope, filter.clone(), |_| true, is_dry_run)
        .await?;
    let linked_deletion = if filter.person.is_some() {
        let deletion = PersonDeletion {
            event_filter: filter,
            enrollment_scope,
        };
        context
            .services
            .sites
            .delete_person(scope, deletion, is_dry_run)
            .await?
    } else {
        PendingDeletion::default()
    };

    let pending_nodes = if is_dry_run {
        Vec::new()
    } else {
        events.collect().await
    };

    let response = EventsDeleted {
        events: deleted.events,
        attachments: deleted.files,
        enrollments: enrollment_count,
        pending_nodes: pending_nodes.into_iter().map(|node| node.0).collect(),
        pending_sites: linked_deletion.sites,
        pending_cloud: linked_deletion.awaits_cloud,
    };
    let change = Extension(Change::deleted(&body::to_fields(&response)));
    Ok((change, Json(response)).into_response())
}

/// Delete an event and its attachments.
#[umbel_macros::route(
    delete,
    path = "/api/v1/devices/{id}/events/{event}",
    permission = Device(Events, Delete),
    audit = ("event", "delete"),
    operation_id = "deleteDeviceEvent",
    tag = "events",
    params(EventPath),
    responses((status = 200, description = "The event was deleted", body = EventsDeleted), DeviceErrors)
)]
pub(super) async fn event(
    State(context): State<Context>,
    PathParams(EventPath { id, event }): PathParams<EventPath>,
) -> Result<Response, Problem> {
    find_event(&events(&context), &crate::auth::Viewer(None), &id, &event).await?;
    let filter = Filter {
        device: Some(id),
        id: Some(event),
        ..Filter::default()
    };
    // The route has authorized this device.
    delete(
        &context,
        &Scope::UNRESTRICTED,
        filter,
        false,
        0,
        AccessScope::Nothing,
    )
    .await
}

/// Delete all events of a device.
///
/// Deletes the events and their attachments in this cluster. An edge site keeps its own copies.
#[umbel_macros::route(
    delete,
    path = "/api/v1/devices/{id}/events",
    permission = Device(Events, Delete),
    audit = ("event", "purge"),
    operation_id = "deleteDeviceEvents",
    tag = "events",
    params(DevicePath, DryRunParams),
    responses((status = 200, description = "The events were deleted", body = EventsDeleted), DeviceErrors)
)]
pub(super) async fn events_of_device(
    State(context): State<Context>,
    PathParams(DevicePath { id }): PathParams<DevicePath>,
    parameters: Parameters,
) -> Result<Response, Problem> {
    parameters.reject_repeats()?;
    let is_dry_run = parameters.parse::<DryRunParams>()?.dry_run;
    if context.services.devices.get(&id).await?.is_none() {
        return Err(Problem::not_found("device", id.as_str()));
    }

    let filter = Filter {
        device: Some(id),
        ..Filter::default()
    };
    // The route has authorized this device.
    delete(
        &context,
        &Scope::UNRESTRICTED,
        filter,
        is_dry_run,
        0,
        AccessScope::Nothing,
    )
    .await
}

fn person_filter(person: PersonId) -> Filter {
    Filter {
        person: Some(person),
        ..Filter::default()
    }
}

/// Delete the events of a person.
///
/// Deletes the events and their attachments on all devices in the caller's device scope.
#[umbel_macros::route(
    delete,
    path = "/api/v1/persons/{person}/events",
    permission = Scoped(Events, Delete),
    audit = ("person", "purge"),
    operation_id = "deleteEventsOfPerson",
    tag = "events",
    params(PersonPath, DryRunParams),
    responses((status = 200, description = "The events were deleted", body = EventsDeleted), CommonErrors)
)]
pub(super) async fn events_of_person(
    State(context): State<Context>,
    scope: Scope,
    PathParams(PersonPath { person }): PathParams<PersonPath>,
    parameters: Parameters,
) -> Result<Response, Problem> {
    parameters.reject_repeats()?;
    delete(
        &context,
        &scope,
        person_filter(person),
        parameters.parse::<DryRunParams>()?.dry_run,
        0,
        AccessScope::Nothing,
    )
    .await
}

/// Delete the events and enrollments of a person.
///
/// Deletes the events with their attachments, and removes the person from every enrollment list. Devices remove the face at their
/// next sync. Also requires permission to delete `enrollments`.
#[umbel_macros::route(
    delete,
    path = "/api/v1/persons/{person}",
    permission = Scoped(Events, Delete),
    audit = ("person", "delete"),
    operation_id = "deletePerson",
    tag = "events",
    params(PersonPath, DryRunParams),
    responses((status = 200, description = "The events and enrollments were deleted", body = EventsDeleted), CommonErrors)
)]
pub(super) async fn person(
    State(context): State<Context>,
    Extension(auth): Extension<AuthContext>,
    scope: Scope,
    PathParams(PersonPath { person }): PathParams<PersonPath>,
    parameters: Parameters,
) -> Result<Response, Problem> {
    parameters.reject_repeats()?;
    let is_dry_run = parameters.parse::<DryRunParams>()?.dry_run;
    let enrollment_scope = Scope(auth.require_scope(Area::Enrollments, Verb::Delete)?);

    let lists = context.services.fleet.lists();
    let enrolled_lists = lists_with_entry(&lists, &enrollment_scope, person.as_str()).await?;
    for list in enrolled_lists.iter().filter(|_| !is_dry_run) {
        // A removal cannot exceed a limit of the list.
        drop(
            lists
                .change(list, [(person.to_string(), None)].into())
                .await?,
        );
    }

    delete(
        &context,
        &scope,
        person_filter(person),
        is_dry_run,
        enrolled_lists.len() as u64,
        enrollment_scope.0,
    )
    .await
}
