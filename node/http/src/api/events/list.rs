//! Lists, reads and counts device events.

use std::str::FromStr;

use axum::{Extension, Json, extract::State, response::Response};
use serde::Serialize;
use umbel_core::{
    events::{Event, Filter},
    ids::IdError,
    time::Timestamp,
};
use umbel_services::access::{Principal, Scope};
use utoipa::ToSchema;

use super::{
    EventPath, events, find_event,
    model::{DeviceEvent, DeviceEvents},
};
use crate::{
    api::{
        Context,
        devices::filter::{DeviceQueryParams, parse_device_filter},
        history::{input::time, time_range::DAY},
        input::{DevicePath, Paging, Parameters, PathParams, TextFilter},
        openapi::problems::{CommonErrors, DeviceErrors},
    },
    auth::Viewer,
    problem::Problem,
};

/// Event filters.
#[derive(umbel_macros::FromQuery, utoipa::IntoParams)]
#[into_params(parameter_in = Query)]
struct EventFilterParams {
    /// Only events about this person.
    #[param(min_length = 1, max_length = 128)]
    person: Option<String>,
    /// Only events of this kind.
    #[param(value_type = String, required = false, min_length = 1, max_length = 128)]
    kind: TextFilter,
    /// Only events at or after this time: RFC 3339, a date, `-24h`, or Unix time in seconds or milliseconds.
    #[param(example = "-24h")]
    from: Option<String>,
    /// Only events before this time.
    #[param(example = "now")]
    to: Option<String>,
}

#[derive(umbel_macros::FromQuery, utoipa::IntoParams)]
#[into_params(parameter_in = Query)]
struct EventIdParams {
    /// Only events of this device.
    #[param(pattern = "^[a-zA-Z0-9:_-]{1,128}$")]
    device: Option<String>,
    /// Only events with this ID. Several devices can use the same ID.
    #[param(min_length = 1, max_length = 128)]
    id: Option<String>,
}

#[derive(umbel_macros::FromQuery, utoipa::IntoParams)]
#[into_params(parameter_in = Query)]
struct EventOrderParams {
    /// `time`: newest first, by the device's clock. `arrival`: in order of arrival, oldest first. `arrival` allows no filters.
    #[param(default = "time", pattern = "^(time|arrival)$")]
    order: Option<String>,
    /// With `order=arrival`: only events whose `number` is greater. To poll for new events, send the last `number` that you have read.
    #[param(pattern = "^[0-9]{1,19}$")]
    after: Option<String>,
}

#[derive(umbel_macros::FromQuery, utoipa::IntoParams)]
#[into_params(parameter_in = Query)]
struct SinceParams {
    /// Count events at or after this time.
    #[param(default = "-24h")]
    from: Option<String>,
}

/// An event count.
#[derive(Serialize, ToSchema)]
pub(super) struct EventCount {
    /// Number of events.
    count: u64,
}

fn id<T: FromStr<Err = IdError>>(name: &str, value: Option<&str>) -> Result<Option<T>, Problem> {
    let id = value.map(str::parse).transpose();
    id.map_err(|error: IdError| {
        Problem::invalid(format!("query:{name}"), "invalid", error.to_string())
    })
}

fn parse_event_filter(parameters: &Parameters, now: Timestamp) -> Result<Filter, Problem> {
    let query: EventFilterParams = parameters.parse()?;
    let options: EventIdParams = parameters.parse()?;
    Ok(Filter {
        device: id("device", options.device.as_deref())?,
        id: id("id", options.id.as_deref())?,
        person: id("person", query.person.as_deref())?,
        kind: query.kind.text,
        since: time(parameters, "from", query.from.as_deref(), now)?,
        until: time(parameters, "to", query.to.as_deref(), now)?,
        devices: None,
    })
}

fn page(parameters: &Parameters, events: Vec<Event>, next: Option<impl ToString>) -> Response {
    let items = events.into_iter().map(DeviceEvent::from).collect();
    let next = next.map(|next| next.to_string());
    parameters.page(next.as_deref(), |next| DeviceEvents { items, next })
}

async fn list_latest(
    context: &Context,
    scope: &Scope,
    parameters: &Parameters,
    filter: Filter,
    since: Timestamp,
) -> Result<Response, Problem> {
    let before = parameters.parse_cursor(|key| key.parse().ok())?;
    let limit = parameters.limit()?;
    let mut result = events(context).list(scope, filter, before, limit).await?;
    result.events.retain(|event| event.is_since(since));
    Ok(page(parameters, result.events, result.next))
}

/// List the events of all devices.
///
/// Newest first.
#[umbel_macros::route(
    get,
    path = "/api/v1/device-events",
    permission = Scoped(Events, Read),
    operation_id = "listDeviceEvents",
    tag = "events",
    params(EventIdParams, EventFilterParams, DeviceQueryParams, Paging),
    responses((status = 200, description = "A page of results", body = DeviceEvents), CommonErrors)
)]
pub(super) async fn of_fleet(
    State(context): State<Context>,
    Extension(principal): Extension<Principal>,
    scope: Scope,
    parameters: Parameters,
) -> Result<Response, Problem> {
    let device_filter = parse_device_filter(&parameters, &context.services, &principal)?;
    let filter = Filter {
        devices: device_filter.query,
        ..parse_event_filter(&parameters, context.services.clock.wall())?
    };
    list_latest(&context, &scope, &parameters, filter, Timestamp::default()).await
}

/// List the events of a device.
#[umbel_macros::route(
    get,
    path = "/api/v1/devices/{id}/events",
    permission = Device(Events, Read),
    end_user,
    operation_id = "listEventsOfDevice",
    tag = "events",
    params(DevicePath, EventFilterParams, EventOrderParams, Paging),
    responses((status = 200, description = "A page of results", body = DeviceEvents), DeviceErrors)
)]
pub(super) async fn of_device(
    State(context): State<Context>,
    viewer: Viewer,
    PathParams(DevicePath { id }): PathParams<DevicePath>,
    parameters: Parameters,
) -> Result<Response, Problem> {
    parameters.reject_repeats()?;
    let mut filter = parse_event_filter(&parameters, context.services.clock.wall())?;
    // A filter of the page would leave a cursor that reveals the hidden events.
    filter.since = filter.since.max(viewer.0.as_ref().map(|view| view.since));
    let invalid = |detail| Problem::invalid("query:order", "invalid", detail);
    let query: EventOrderParams = parameters.parse()?;
    let is_by_arrival = match query.order.as_deref() {
        None | Some("time") if query.after.is_some() => {
            return Err(invalid("`after` needs the order `arrival`"));
        },
        None | Some("time") => false,
        Some("arrival") if filter == Filter::default() => true,
        Some("arrival") => {
            return Err(invalid(
                "the order `arrival` does not support filters or end users",
            ));
        },
        Some(_) => return Err(invalid("the order must be `time` or `arrival`")),
    };

    let device = context.services.devices.get(&id).await?;
    device.ok_or_else(|| Problem::not_found("device", id.as_str()))?;
    if !is_by_arrival {
        let device = Some(id);
        // The route has authorized this device.
        return list_latest(
            &context,
            &Scope::UNRESTRICTED,
            &parameters,
            Filter { device, ..filter },
            viewer.since(),
        )
        .await;
    }

    let start = query.after.as_deref().unwrap_or("0");
    let start: u64 = start.parse().map_err(|_malformed| {
        let detail = format!("`after` must be the `number` of an event, but is {start:?}");
        Problem::invalid("query:after", "malformed", detail)
    })?;
    let after = parameters
        .parse_cursor(|key| key.parse().ok())?
        .unwrap_or(start);
    let store = events(&context).store;
    let arrivals = store.arrivals(&id, after, parameters.limit()?).await?;
    let mut next = arrivals.last().map(|event| event.number);
    if let Some(last_number) = next
        && store.arrivals(&id, last_number, 1).await?.is_empty()
    {
        next = None;
    }

    Ok(page(&parameters, arrivals, next))
}

/// Get an event.
#[umbel_macros::route(
    get,
    path = "/api/v1/devices/{id}/events/{event}",
    permission = Device(Events, Read),
    end_user,
    operation_id = "getDeviceEvent",
    tag = "events",
    params(EventPath),
    responses((status = 200, description = "The event", body = DeviceEvent), DeviceErrors)
)]
pub(super) async fn get(
    State(context): State<Context>,
    PathParams(path): PathParams<EventPath>,
    viewer: Viewer,
) -> Result<Json<DeviceEvent>, Problem> {
    let event = find_event(&events(&context), &viewer, &path.id, &path.event).await?;
    Ok(Json(event.into()))
}

/// Count the recent events of a device.
#[umbel_macros::route(
    get,
    path = "/api/v1/devices/{id}/event-count",
    permission = Device(Events, Read),
    operation_id = "countEventsOfDevice",
    tag = "events",
    params(DevicePath, SinceParams),
    responses((status = 200, description = "The number of events", body = EventCount), DeviceErrors)
)]
pub(super) async fn count(
    State(context): State<Context>,
    PathParams(DevicePath { id }): PathParams<DevicePath>,
    parameters: Parameters,
) -> Result<Json<EventCount>, Problem> {
    parameters.reject_repeats()?;
    let now = context.services.clock.wall();
    let yesterday = Timestamp::from_millis(now.millis().saturating_sub(DAY));
    let query: SinceParams = parameters.parse()?;
    let since = time(&parameters, "from", query.from.as_deref(), now)?.unwrap_or(yesterday);

    let device = context.services.devices.get(&id).await?;
    device.ok_or_else(|| Problem::not_found("device", id.as_str()))?;
    let counts = events(&context).store.counts(vec![id], since).await?;
    let count = counts.into_values().sum();
    Ok(Json(EventCount { count }))
}
