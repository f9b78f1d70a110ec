//! The changes of a device's states. They are entries of its timeline.

use std::collections::BTreeMap;

use axum::{Json, extract::State};
use serde::{Deserialize, Serialize};
use serde_json::Value;
use umbel_core::time::Timestamp;
use umbel_history::{Entry, Event, Kind, Query, TimeRange};
use umbel_services::{
    history::{Gaps, HistoryReader, too_large},
    time::Moment,
};
use utoipa::ToSchema;

use super::{
    input::{self, TimeRangeParams},
    targets::Subject,
    time_range::DAY,
};
use crate::{
    api::{
        Context,
        input::{DevicePath, Parameters},
        openapi::problems::DeviceErrors,
    },
    problem::Problem,
};

/// Timeline entries that one request reads within its range.
const ENTRIES_MAX: u32 = 5_000;
/// Timeline entries that it reads before the range, to find the values at its start.
const EARLIER_ENTRIES_MAX: u32 = 500;

/// The changes of a device's states.
#[derive(Serialize, ToSchema)]
pub(super) struct StateChanges {
    /// Oldest first. Starts with each state's last change before the range, if that is known.
    items: Vec<StateChange>,
    /// Whether the range has too many events and changes, so that the oldest are missing. Use a shorter range.
    truncated: bool,
    #[serde(flatten)]
    gaps: Gaps,
}

/// A value of a state, which holds until the state's next change.
#[derive(Serialize, ToSchema)]
struct StateChange {
    /// The name of the state.
    name: String,
    /// A boolean, a text or null.
    value: Value,
    /// The time of the first report with this value.
    at: Moment,
}

/// The details of a timeline entry.
#[derive(Deserialize)]
struct Details {
    state: String,
    value: Value,
}

/// List the changes of a device's states.
///
/// States are the booleans and texts in telemetry that the device's type or a stream declares. The default range is the last 24 hours.
#[umbel_macros::route(
    get,
    path = "/api/v1/devices/{id}/states",
    permission = Device(Devices, Read),
    end_user,
    operation_id = "listStateChanges",
    tag = "history",
    params(DevicePath, TimeRangeParams),
    responses((status = 200, description = "The changes", body = StateChanges), DeviceErrors)
)]
pub(super) async fn list(
    State(context): State<Context>,
    subject: Subject,
    parameters: Parameters,
) -> Result<Json<StateChanges>, Problem> {
    parameters.reject_repeats()?;
    let services = &context.services;
    let range = input::range(&parameters, services.clock.shared(), DAY)?;

    let mut reader = HistoryReader::new(services);
    let (entries, truncated) = read_entries(&mut reader, &subject, range, ENTRIES_MAX).await?;
    let mut initial = Vec::new();
    if !truncated {
        let before = TimeRange {
            from: Timestamp::default(),
            to: range.from,
        };
        let (earlier, _) = read_entries(&mut reader, &subject, before, EARLIER_ENTRIES_MAX).await?;
        initial.extend(changes(earlier));

        // A value can be older than the retention of timelines.
        let latest = services
            .fleet
            .latest_states(&subject.id)
            .await
            .unwrap_or_default();
        let unchanged = latest.into_iter().filter(|state| state.since < range.from);
        initial.extend(unchanged.map(|state| {
            let value = state.value.to_json();
            (
                state.since,
                Details {
                    state: state.name,
                    value,
                },
            )
        }));
        initial.sort_by_key(|(at, _)| *at);
    }

    let has_history = !entries.is_empty() || !initial.is_empty();
    subject
        .ensure_exists(services, has_history, &reader.gaps)
        .await?;

    // For an end user, the state that the previous owner left begins with their own access.
    let mut items = merge(initial, changes(entries));
    let earlier_count = items.partition_point(|change| change.at.0 < subject.visible_since);
    let earlier: BTreeMap<_, _> = items
        .drain(..earlier_count)
        .map(|change| (change.name, change.value))
        .collect();
    let at = subject.visible_since.into();
    items.splice(
        ..0,
        earlier
            .into_iter()
            .map(|(name, value)| StateChange { name, value, at }),
    );

    Ok(Json(StateChanges {
        items,
        truncated,
        gaps: reader.gaps,
    }))
}

/// Returns the newest entries, and whether there are more.
async fn read_entries(
    reader: &mut HistoryReader<'_>,
    subject: &Subject,
    range: TimeRange,
    mut limit: u32,
) -> Result<(Vec<Entry>, bool), Problem> {
    loop {
        let query = Query::Timeline {
            device: subject.target.clone(),
            kinds: vec![Kind::Event],
            range,
            until: None,
            limit: limit + 1,
        };
        match reader.try_query(query).await? {
            Some(result) => {
                let has_more = result.entries.len() > limit as usize;
                return Ok((result.entries, has_more));
            },
            None if limit > 1 => limit = limit.div_ceil(4),
            None => return Err(too_large().into()),
        }
    }
}

/// Returns the changes among the entries, oldest first.
fn changes(entries: Vec<Entry>) -> impl Iterator<Item = (Timestamp, Details)> {
    entries.into_iter().rev().filter_map(|entry| {
        let Event::Note { details, .. } = entry.event else {
            return None;
        };
        Some((entry.at, serde_json::from_str(&details).ok()?))
    })
}

/// Keeps the last of each state's `initial` changes. Drops the repeats that a failover records.
fn merge(
    initial: Vec<(Timestamp, Details)>,
    in_range: impl Iterator<Item = (Timestamp, Details)>,
) -> Vec<StateChange> {
    let last_by_name: BTreeMap<_, _> = initial
        .into_iter()
        .map(|change| (change.1.state.clone(), change))
        .collect();
    let mut initial: Vec<_> = last_by_name.into_values().collect();
    initial.sort_by_key(|(at, _)| *at);

    let mut current_values = BTreeMap::new();
    let mut items = Vec::new();
    for (at, Details { state, value }) in initial.into_iter().chain(in_range) {
        if current_values.insert(state.clone(), value.clone()).as_ref() != Some(&value) {
            items.push(StateChange {
                name: state,
                value,
                at: at.into(),
            });
        }
    }
    items
}
