//! The `status` and `errors` of past heartbeats. The timeline stores only their changes.

use serde::Deserialize;
use serde_json::Value;
use umbel_core::time::Timestamp;
use umbel_history::{Entry, Event, Kind, Query, Target, TimeRange};
use umbel_services::history::HistoryReader;

use crate::problem::Problem;

/// The shard owner timestamps a change, and the receiving node timestamps its heartbeat. Their clocks may differ by this much.
const SKEW_MILLIS: u64 = 500;
const ENTRIES_PER_QUERY: u32 = 2_000;
/// Bounds the search in a timeline that is full of other events.
const QUERIES_MAX: usize = 10;

/// A device's self-reported health. `null` means not reported, or unknown.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct Health {
    pub(super) status: Value,
    pub(super) errors: Value,
}

/// The health at each of these heartbeat times, which are in ascending order.
pub(super) async fn at_heartbeats(
    reader: &mut HistoryReader<'_>,
    device: &Target,
    times: &[Timestamp],
) -> Result<Vec<Health>, Problem> {
    let Some((first, last)) = times.first().copied().zip(times.last().copied()) else {
        return Ok(Vec::new());
    };

    let mut changes: Vec<(Timestamp, Health)> = Vec::new();
    let mut limit = ENTRIES_PER_QUERY;
    let mut until_ms = last.millis().saturating_add(SKEW_MILLIS);
    for _ in 0..QUERIES_MAX {
        let query = Query::Timeline {
            device: device.clone(),
            kinds: vec![Kind::Error, Kind::Event],
            range: TimeRange {
                from: Timestamp::from_millis(0),
                to: Timestamp::from_millis(until_ms.saturating_add(1)),
            },
            until: None,
            limit,
        };
        let Some(result) = reader.try_query(query).await? else {
            limit = limit.div_ceil(4);
            continue;
        };

        changes.extend(result.entries.iter().filter_map(change));
        let is_complete = result.entries.len() < limit as usize
            || changes.last().is_some_and(|(at, _)| *at <= first);
        match result.entries.last() {
            Some(oldest) if !is_complete => until_ms = oldest.at.millis(),
            Some(_) | None => break,
        }
    }

    Ok(health_at_times(&changes, times))
}

fn change(entry: &Entry) -> Option<(Timestamp, Health)> {
    #[derive(Deserialize)]
    struct Details {
        heartbeat: Health,
    }
    let Event::Note { details, .. } = &entry.event else {
        return None;
    };
    let details: Details = serde_json::from_str(details).ok()?;
    Some((entry.at, details.heartbeat))
}

/// Gives each heartbeat the last change up to its time. A slightly later change counts too, unless the next heartbeat is nearer
/// to it. `changes` are newest first.
fn health_at_times(changes: &[(Timestamp, Health)], times: &[Timestamp]) -> Vec<Health> {
    let health_at = |(index, at): (usize, &Timestamp)| {
        let next_heartbeat = times
            .get(index + 1)
            .map_or(u64::MAX, |next_heartbeat| next_heartbeat.millis());
        let skew_ms = SKEW_MILLIS.min(next_heartbeat.saturating_sub(at.millis()) / 2);
        let cutoff_ms = at.millis().saturating_add(skew_ms);
        let newer_count =
            changes.partition_point(|(changed_at, _)| changed_at.millis() > cutoff_ms);
        changes
            .get(newer_count)
            .map_or_default(|(_, health)| health.clone())
    };
    times.iter().enumerate().map(health_at).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_change_applies_from_its_own_heartbeat_whichever_clock_is_ahead() {
        let changes = [
            (60_190, "operational"),
            (60_020, "error"),
            (29_990, "degraded"),
        ]
        .map(|(at, status)| {
            let health = Health {
                status: status.into(),
                errors: Value::Null,
            };
            (Timestamp::from_millis(at), health)
        });
        let times = [0, 30_000, 45_000, 60_000, 60_200].map(Timestamp::from_millis);
        let all = health_at_times(&changes, &times);
        let statuses: Vec<_> = all.iter().map(|health| health.status.as_str()).collect();
        assert_eq!(
            statuses,
            [
                None,
                Some("degraded"),
                Some("degraded"),
                Some("error"),
                Some("operational")
            ]
        );
    }
}
