//! Presence history. Past states are computed backwards from the present, so no fleet snapshots are
//! needed.

use axum::{
    Extension, Json,
    extract::State,
    response::{IntoResponse, Response},
};
use umbel_actors::DeviceView;
use umbel_core::{device::Presence, ids::DeviceId, time::Timestamp};
use umbel_history::{
    Devices, FirstChange, Outage, PresenceSnapshot, Query, QueryResult, TimeRange,
};
use umbel_services::{
    access::{Principal, Scope},
    devices,
    history::{HistoryReader, targets, whole_fleet},
};

use super::{
    input::{self, StepParams, TimeRangeParams},
    model::{OutagePoint, Outages, PastDevice, PastDevices, PastState},
    steps::Run,
    targets::{DevicePager, Subject},
    time_range::{DAY, SECOND},
};
use crate::{
    api::{
        Context,
        devices::filter::{DeviceFilterParams, DeviceQueryParams, parse_device_filter},
        input::{DevicePath, Paging, Parameters},
        openapi::problems::{CommonErrors, DeviceErrors},
    },
    problem::Problem,
};

/// Maximum device pages scanned to fill one page that is filtered by state.
const SCANNED_PAGES_MAX: usize = 20;

/// A point in time.
#[derive(umbel_macros::FromQuery, utoipa::IntoParams)]
#[into_params(parameter_in = Query)]
struct PointInTimeParams {
    /// The time: RFC 3339, a date, a date and time in UTC, `now`, `-3h`, or Unix time in seconds or milliseconds.
    #[param(example = "-3h")]
    at: Option<String>,
}

/// A filter on past state.
#[derive(umbel_macros::FromQuery, utoipa::IntoParams)]
#[into_params(parameter_in = Query)]
struct PastStateParams {
    /// Only devices that had this state at that time. All other filters apply to the current state.
    #[param(value_type = devices::State, required = false)]
    was: Option<String>,
}

/// Get the presence of a device at a given time.
///
/// Returns the state, its reason and when it began.
#[umbel_macros::route(
    get,
    path = "/api/v1/devices/{id}/presence",
    permission = Device(Devices, Read),
    operation_id = "getPastPresence",
    tag = "history",
    params(DevicePath, PointInTimeParams),
    responses((status = 200, description = "The presence at that time", body = PastDevice), DeviceErrors)
)]
pub(super) async fn of_device(
    State(context): State<Context>,
    subject: Subject,
    parameters: Parameters,
) -> Result<Response, Problem> {
    parameters.reject_repeats()?;
    let services = &context.services;
    let at = parse_point_in_time(&parameters, services.clock.shared())?;
    let view = services.devices.get(&subject.id).await?;

    let query = Query::FirstChanges {
        devices: Devices::Named(vec![subject.target.clone()]),
        after: at,
    };
    let mut reader = HistoryReader::new(services);
    let change = reader
        .query(query)
        .await?
        .first_changes
        .into_values()
        .next();

    let has_history = change.is_some() || view.is_some();
    subject
        .ensure_exists(services, has_history, &reader.gaps)
        .await?;

    let past = PastDevice {
        at: at.into(),
        device: PastState::new(subject.id.as_str(), state_at(view.as_ref(), change, at)),
        gaps: reader.gaps,
    };
    Ok(Json(past).into_response())
}

/// List the presence of devices at a given time.
///
/// Lists the devices that exist now and also existed then, sorted by ID. A page can have fewer than `limit` items and still have
/// a `next` cursor.
#[umbel_macros::route(
    get,
    path = "/api/v1/history/presence",
    permission = Scoped(Devices, Read),
    operation_id = "listPastPresence",
    tag = "history",
    params(PointInTimeParams, PastStateParams, DeviceFilterParams, DeviceQueryParams, Paging),
    responses(
        (status = 200, description = "A page of devices", body = PastDevices,
            headers(("Link" = String, description = "The next page, `rel=\"next\"`"))),
        CommonErrors
    )
)]
pub(super) async fn of_fleet(
    State(context): State<Context>,
    Extension(principal): Extension<Principal>,
    scope: Scope,
    parameters: Parameters,
) -> Result<Response, Problem> {
    let services = &context.services;
    let filter = parse_device_filter(&parameters, services, &principal)?;
    let at = parse_point_in_time(&parameters, services.clock.shared())?;
    let limit = parameters.limit()?;

    let options: PastStateParams = parameters.parse()?;
    let state_filter = options.was.as_deref().map(|text| {
        let detail = "the state must be one of never, online, stale, offline";
        devices::presence(text)
            .ok_or_else(|| Problem::invalid("query:was", "unknown-state", detail))
    });
    let state_filter = state_filter.transpose()?;

    let mut pager = DevicePager::new(
        filter,
        parameters.parse_cursor(|key| DeviceId::parse(key).ok())?,
    );
    let mut reader = HistoryReader::new(services);
    let mut matches = Vec::new();
    for _ in 0..SCANNED_PAGES_MAX {
        let Some(devices) = pager.next(services, &scope).await? else {
            break;
        };
        let query = Query::FirstChanges {
            devices: Devices::Named(targets(&devices, &scope)),
            after: at,
        };
        let mut changes = reader.query(query).await?.first_changes;

        let existing_devices = devices.iter().filter(|view| view.record.created_at <= at);
        matches.extend(existing_devices.filter_map(|view| {
            let snapshot = state_at(Some(view), changes.remove(view.id.as_str()), at);
            let state = snapshot.as_ref().map(|snapshot| snapshot.state);
            (state_filter.is_none() || state_filter == state)
                .then(|| (view.id.as_str().to_owned(), snapshot))
        }));
        if matches.len() >= limit {
            break;
        }
    }

    let next = match matches.get(limit - 1..) {
        Some([(last, _), _, ..]) => Some(last.clone()),
        Some(_) | None => pager.cursor().map(|id| id.as_str().to_owned()),
    };
    let items = matches.into_iter().take(limit);
    Ok(parameters.page(next.as_deref(), |next| PastDevices {
        at: at.into(),
        items: items
            .map(|(id, snapshot)| PastState::new(&id, snapshot))
            .collect(),
        next,
        gaps: reader.gaps,
    }))
}

/// Count offline devices over time.
///
/// Also counts how often devices went offline and came back. The default range is the last 24 hours.
#[umbel_macros::route(
    get,
    path = "/api/v1/history/outages",
    permission = Scoped(Devices, Read),
    operation_id = "getOutages",
    tag = "history",
    params(DeviceFilterParams, DeviceQueryParams, TimeRangeParams, StepParams),
    responses((status = 200, description = "The outage counts", body = Outages), CommonErrors)
)]
pub(super) async fn outages(
    State(context): State<Context>,
    Extension(principal): Extension<Principal>,
    scope: Scope,
    parameters: Parameters,
) -> Result<Response, Problem> {
    let services = &context.services;
    let now = services.clock.shared();
    let filter = parse_device_filter(&parameters, services, &principal)?;
    let range = input::range(&parameters, now, DAY)?;
    let step = input::aggregate_step(&parameters, range)?;
    let (range, segments) = input::split_into_steps(&parameters, range, step)?;

    let mut results: Vec<_> = segments
        .into_iter()
        .map(|segment| (segment, QueryResult::default()))
        .collect();
    let mut reader = HistoryReader::new(services);
    let mut offline_count = 0;
    if let Some(fleet) = whole_fleet(services, &scope, &filter).await? {
        offline_count = fleet.offline_count;
        add_outages(&mut reader, &mut results, fleet.devices).await?;
    } else {
        let mut pager = DevicePager::bounded(services, filter, &scope).await?;
        while let Some(devices) = pager.next(services, &scope).await? {
            let is_offline = |view: &&DeviceView| view.record.presence == Presence::Offline;
            offline_count += devices.iter().filter(is_offline).count() as u64;
            let devices = Devices::Named(targets(&devices, &scope));
            add_outages(&mut reader, &mut results, devices).await?;
        }
    }

    let segments = results.iter();
    let points = segments.flat_map(|((range, step), changes)| {
        reconstruct_outages(changes, offline_count, *range, *step)
    });
    let mut points: Vec<_> = points.collect();
    points.retain(|point| point.at.0 <= now);

    let outages = Outages {
        from: range.from.into(),
        to: range.to.into(),
        step_seconds: step / SECOND,
        points,
        gaps: reader.gaps,
    };
    Ok(Json(outages).into_response())
}

async fn add_outages(
    reader: &mut HistoryReader<'_>,
    results: &mut [(Run, QueryResult)],
    devices: Devices,
) -> Result<(), Problem> {
    for ((range, step), changes) in results {
        let query = Query::Outages {
            devices: devices.clone(),
            range: *range,
            step: *step,
        };
        changes.merge(reader.query(query.clone()).await?, &query);
    }
    Ok(())
}

/// Computes past offline counts by undoing each step's changes, starting from the current count.
fn reconstruct_outages(
    changes: &QueryResult,
    offline: u64,
    range: TimeRange,
    step: u64,
) -> Vec<OutagePoint> {
    let change_at = |at: Timestamp| changes.outages.get(&at).copied().unwrap_or_default();
    let offline_before = |offline_after: u64, change: Outage| {
        // Could underflow if a node that saw the reconnects is missing.
        (offline_after + change.came_back + change.deleted).saturating_sub(change.went_offline)
    };

    let mut offline = offline_before(offline, change_at(range.to));
    let steps = (0..input::length_ms(range) / step).rev();
    let points = steps.map(|step_index| {
        let at = Timestamp::from_millis(range.from.millis() + step_index * step);
        let change = change_at(at);
        offline = offline_before(offline, change);
        OutagePoint {
            at: at.into(),
            offline,
            went_offline: change.went_offline,
            came_back: change.came_back,
        }
    });

    let mut points: Vec<_> = points.collect();
    points.reverse();
    points
}

fn parse_point_in_time(parameters: &Parameters, now: Timestamp) -> Result<Timestamp, Problem> {
    let query: PointInTimeParams = parameters.parse()?;
    Ok(input::time(parameters, "at", query.at.as_deref(), now)?
        .unwrap_or(now)
        .min(now))
}

/// Returns a device's state at `at`: the state before its next change, or else the current one.
/// Returns `None` if that state began later, which means that changes are missing.
fn state_at(
    current: Option<&DeviceView>,
    change: Option<FirstChange>,
    at: Timestamp,
) -> Option<PresenceSnapshot> {
    let snapshot = match change {
        Some(change) => change.before,
        None => current.map(|view| PresenceSnapshot::from(view.record.as_ref())),
    };
    snapshot.filter(|snapshot| snapshot.since <= at)
}
