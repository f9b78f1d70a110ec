//! The timeline of a device, newest first.

use axum::{extract::State, response::Response};
use umbel_core::time::Timestamp;
use umbel_history::{Entry, Kind, Query, TimeRange};
use umbel_services::history::{HistoryReader, too_large};

use super::{
    input::{self, TimeRangeParams},
    model::Timeline,
    targets::Subject,
};
use crate::{
    api::{
        Context,
        input::{DevicePath, Paging, Parameters},
        openapi::problems::DeviceErrors,
    },
    problem::Problem,
};

/// Timeline filters.
#[derive(umbel_macros::FromQuery, utoipa::IntoParams)]
#[into_params(parameter_in = Query)]
struct Kinds {
    /// Only entries of these kinds: `presence`, `configuration`, `execution`, `error`, `registry`, `event`.
    #[param(required = false)]
    kind: Vec<String>,
}

/// The end of a page: two timestamps, and the number of returned entries that share them.
#[derive(Clone, Copy)]
struct TimelineCursor {
    times: (Timestamp, Timestamp),
    skip: u16,
}

impl TimelineCursor {
    fn parse(key: &str) -> Option<Self> {
        let (position, skip) = key.split_once('/')?;
        let position = input::position(position)?;
        Some(Self {
            times: (position.at, position.received),
            skip: skip.parse().ok()?,
        })
    }

    /// Encodes the cursor after `entries`, which start at the previous cursor's timestamps.
    fn encode_after(entries: &[Entry]) -> Option<String> {
        let times = |entry: &Entry| (entry.at.millis(), entry.received.millis());
        let (at, received) = times(entries.last()?);
        let same_time = entries
            .iter()
            .filter(|entry| times(entry) == (at, received));
        Some(format!("{at}-{received}/{}", same_time.count()))
    }
}

/// Get the timeline of a device.
///
/// Lists presence changes with their reasons, configurations, commands, rollouts, errors, registry changes and stream events,
/// newest first.
#[umbel_macros::route(
    get,
    path = "/api/v1/devices/{id}/timeline",
    permission = Device(Devices, Read),
    operation_id = "getDeviceTimeline",
    tag = "history",
    params(DevicePath, Kinds, TimeRangeParams, Paging),
    responses(
        (status = 200, description = "A page of entries", body = Timeline,
            headers(("Link" = String, description = "The next page, `rel=\"next\"`"))),
        DeviceErrors
    )
)]
pub(super) async fn list(
    State(context): State<Context>,
    subject: Subject,
    parameters: Parameters,
) -> Result<Response, Problem> {
    parameters.reject_repeats_except(&["kind"])?;
    let services = &context.services;
    let mut range: TimeRange = input::range(&parameters, services.clock.shared(), u64::MAX)?;
    if parameters.first_value("to").is_none() {
        // Include the events of a device whose clock is ahead.
        range.to = Timestamp::from_millis(u64::MAX);
    }

    let kinds = kinds(&parameters)?;
    let cursor = parameters.parse_cursor(TimelineCursor::parse)?;
    let skip = cursor.map_or(0, |cursor| usize::from(cursor.skip));

    let mut reader = HistoryReader::new(services);
    let mut limit = parameters.limit()?;
    let mut entries = loop {
        let query = Query::Timeline {
            device: subject.target.clone(),
            kinds: kinds.clone(),
            range,
            until: cursor.map(|cursor| cursor.times),
            limit: u32::try_from(skip + limit + 1).unwrap_or(u32::MAX),
        };
        match reader.try_query(query).await? {
            Some(result) => break result.entries,
            None if limit > 1 => limit = limit.div_ceil(4),
            None => return Err(too_large().into()),
        }
    };

    let has_history = !entries.is_empty() || cursor.is_some();
    subject
        .ensure_exists(services, has_history, &reader.gaps)
        .await?;

    let is_at_cursor =
        |entry: &&Entry| cursor.is_some_and(|cursor| cursor.times == (entry.at, entry.received));
    let skip = entries.iter().take(skip).take_while(is_at_cursor).count();
    let has_more = entries.len() > skip + limit;
    entries.truncate(skip + limit);

    let next = TimelineCursor::encode_after(&entries).filter(|_| has_more);
    Ok(parameters.page(next.as_deref(), |next| Timeline {
        items: entries.into_iter().skip(skip).map(Into::into).collect(),
        next,
        gaps: reader.gaps,
    }))
}

fn kinds(parameters: &Parameters) -> Result<Vec<Kind>, Problem> {
    let query: Kinds = parameters.parse()?;
    let names = query.kind.iter().flat_map(|names| names.split(','));
    let kinds = names.map(|name| {
        let mut all_kinds = Kind::ALL.into_iter();
        let kind = all_kinds.find(|kind| kind.as_str().eq_ignore_ascii_case(name.trim()));
        kind.ok_or_else(|| {
            let detail = format!(
                "the kind must be one of {}",
                Kind::ALL.map(Kind::as_str).join(", ")
            );
            Problem::invalid("query:kind", "unknown", detail)
        })
    });
    kinds.collect()
}
