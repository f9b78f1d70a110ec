//! Write unavailability per fault and affected shard: the time from the fault to the first
//! successful update after it. Reads are ignored, because a shard keeps serving them while its
//! writes fail or hang.

use std::{collections::BTreeMap, time::Duration};

use serde::Serialize;
use umbel_core::ids::ShardId;

use super::schedule::Kind;
use crate::history::{Action, Events, Operation, Outcome};

/// An injected fault.
#[derive(Clone, Debug, Serialize)]
pub(super) struct FaultRecord {
    /// Description of the fault.
    #[serde(rename = "what")]
    pub(super) description: String,
    #[serde(skip)]
    pub(super) kind: Kind,
    /// Indices of the affected nodes.
    pub(super) victims: Vec<usize>,
    /// Start of the fault.
    #[serde(rename = "at")]
    pub(super) started_at: Duration,
    /// End of the fault.
    #[serde(rename = "until")]
    pub(super) ended_at: Duration,
    /// Time until the cluster was healthy again.
    #[serde(rename = "healed")]
    pub(super) heal_time: Duration,
    /// Shards whose owner it hit.
    pub(super) shards: Vec<u16>,
    /// Number of those shards with a different owner or term afterward.
    #[serde(rename = "changed")]
    pub(super) changed_shards: usize,
}

/// Recovery times for one kind of fault.
#[derive(Debug, Serialize)]
pub(super) struct RecoveryTimes {
    /// Shards measured.
    pub(super) shards: usize,
    /// In milliseconds, like `p99` and `max`.
    pub(super) p50: u128,
    pub(super) p99: u128,
    pub(super) max: u128,
}

/// Computes the recovery times by kind of fault, for the shards of the devices in `loaded_devices`.
///
/// The other shards get updates too rarely to show when they recovered.
pub(super) fn recovery_times(
    events: &Events,
    faults: &[FaultRecord],
    loaded_devices: &[String],
    shard_count: u16,
) -> BTreeMap<String, RecoveryTimes> {
    let mut updates = updates(events, shard_count);
    updates.retain(|shard, _| {
        loaded_devices
            .iter()
            .any(|device| ShardId::for_key(device, shard_count).0 == *shard)
    });

    let mut downtimes: BTreeMap<String, Vec<Duration>> = BTreeMap::new();
    for fault in faults {
        for shard in &fault.shards {
            let first_update = updates.get(shard).and_then(|spans| {
                spans
                    .iter()
                    .find(|(started_at, _)| *started_at > fault.started_at)
            });
            if let Some((_, ended_at)) = first_update {
                let kind = format!("{:?}", fault.kind);
                downtimes
                    .entry(kind)
                    .or_default()
                    .push(ended_at.saturating_sub(fault.started_at));
            }
        }
    }

    downtimes
        .into_iter()
        .map(|(kind, downtimes)| (kind, summary(downtimes)))
        .collect()
}

/// Counts the updates that succeeded during faults. A run without any is inconclusive.
pub(super) fn count_updates_during_faults(events: &Events, faults: &[FaultRecord]) -> usize {
    let operations = events.devices.values().flatten();
    operations
        .filter(|operation| {
            let is_during = |fault: &&FaultRecord| {
                fault.started_at <= operation.started_at && operation.ended_at <= fault.ended_at
            };
            is_successful_update(operation) && faults.iter().any(|fault| is_during(&fault))
        })
        .count()
}

const fn is_successful_update(operation: &Operation) -> bool {
    matches!(operation.action, Action::Update { .. })
        && matches!(operation.outcome, Outcome::Ok { .. })
}

/// Reports shards that moved during faults that must not move any.
pub(super) fn moved(faults: &[FaultRecord]) -> Vec<String> {
    faults
        .iter()
        .filter(|fault| fault.kind.must_keep_owners() && fault.changed_shards > 0)
        .map(|fault| {
            format!(
                "{} shards moved through {}",
                fault.changed_shards, fault.description
            )
        })
        .collect()
}

/// Shard → beginnings and ends of the updates that succeeded, by end.
fn updates(events: &Events, shard_count: u16) -> BTreeMap<u16, Vec<(Duration, Duration)>> {
    let mut by_shard: BTreeMap<u16, Vec<(Duration, Duration)>> = BTreeMap::new();
    for (device, operations) in &events.devices {
        let shard = ShardId::for_key(device, shard_count).0;
        let successful = operations
            .iter()
            .filter(|operation| is_successful_update(operation));
        by_shard
            .entry(shard)
            .or_default()
            .extend(successful.map(|operation| (operation.started_at, operation.ended_at)));
    }

    for updates in by_shard.values_mut() {
        updates.sort_by_key(|(_, ended_at)| *ended_at);
    }
    by_shard
}

fn summary(mut downtimes: Vec<Duration>) -> RecoveryTimes {
    downtimes.sort();
    let percentile = |permille: usize| {
        let index = (downtimes.len() * permille / 1000).min(downtimes.len().saturating_sub(1));
        downtimes.get(index).map_or(0, Duration::as_millis)
    };
    RecoveryTimes {
        shards: downtimes.len(),
        p50: percentile(500),
        p99: percentile(990),
        max: percentile(1000),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ms(ms: u64) -> Duration {
        Duration::from_millis(ms)
    }

    fn done(action: Action, start_ms: u64, end_ms: u64, outcome: Outcome) -> Operation {
        Operation {
            action,
            started_at: ms(start_ms),
            ended_at: ms(end_ms),
            outcome,
            node: 0,
        }
    }

    fn owner_killed(shards: Vec<u16>) -> FaultRecord {
        FaultRecord {
            description: String::new(),
            kind: Kind::KillOwner,
            victims: vec![0],
            started_at: ms(100),
            ended_at: ms(695),
            heal_time: ms(0),
            changed_shards: shards.len(),
            shards,
        }
    }

    fn update(start_ms: u64, end_ms: u64, outcome: Outcome) -> Operation {
        let action = Action::Update {
            marker: 1,
            expected: None,
        };
        done(action, start_ms, end_ms, outcome)
    }

    const OK: Outcome = Outcome::Ok {
        version: 1,
        marker: None,
    };

    #[test]
    fn a_shard_without_a_worker_has_no_recovery_time() {
        let shards = ["busy", "idle"].map(|device| ShardId::for_key(device, 256).0);
        assert_ne!(shards[0], shards[1]);
        let mut events = Events::default();
        events.devices.extend([
            ("busy".to_owned(), vec![update(600, 700, OK)]),
            ("idle".to_owned(), vec![update(90_000, 90_010, OK)]),
        ]);
        let happened = [owner_killed(shards.to_vec())];
        let all = recovery_times(&events, &happened, &["busy".to_owned()], 256);
        assert_eq!((all["KillOwner"].shards, all["KillOwner"].max), (1, 600));
    }

    #[test]
    fn a_gap_lasts_from_the_fault_to_the_first_update_that_began_after_it() {
        let mut events = Events::default();
        let operations = vec![
            update(0, 10, OK),
            // Started before the fault, so it does not show recovery.
            update(90, 130, OK),
            update(140, 400, Outcome::Unknown),
            // Reads continue while updates are rejected.
            done(Action::Read, 200, 210, OK),
            update(300, 310, Outcome::Refused { code: 503 }),
            update(600, 700, OK),
            update(650, 690, OK),
        ];
        events.devices.insert("d".to_owned(), operations);
        let faults = [owner_killed(vec![0])];
        let recoveries = recovery_times(&events, &faults, &["d".to_owned()], 1);
        let recovery = &recoveries["KillOwner"];
        assert_eq!((recovery.shards, recovery.p50, recovery.max), (1, 590, 590));
        assert_eq!(
            count_updates_during_faults(&events, &faults),
            1,
            "the read does not count"
        );
    }
}
