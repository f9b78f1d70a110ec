//! Consistency checks for a history.
//!
//! Every applied update returns its version, so the order of a device's updates is known, and
//! checking takes O(n log n) without a search. The rules follow from the linearizability of a
//! versioned register:
//!
//! 1. Acknowledged versions are unique.
//! 2. An update that began after another operation ended has a higher version. A read has at least
//!    the same.
//! 3. A read of version v shows the marker of the update acknowledged with v. If there is none, it
//!    always shows the same marker of an update that had begun and whose response was lost. It
//!    never lacks a marker, because every update sets one.
//! 4. During a conflict's window, the version differed from the expected one at some point. An
//!    accepted conditional update has the version after the expected one.
//! 5. Gaps between acknowledged versions are filled by updates with lost responses, each at most
//!    once.
//! 6. A client's session epochs strictly increase.
//! 7. Every acknowledged message of a queue is received, and first receptions are in publish order.
//!
//! `delivery.rs` has the rules for commands, deltas and QoS 2. `connections.rs` has those for wills,
//! presence and takeovers.
//!
//! The rules apply to the cluster as a whole, regardless of which node responded.

mod connections;
mod delivery;
mod faults;

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use serde::Serialize;

use crate::history::{Action, Events, Operation, Outcome};

/// Comparisons below which a run is void: it proves nothing.
pub const COMPARED_MIN: u64 = 1000;

/// Result of checking a history.
#[derive(Debug, Default, Serialize)]
pub struct Verdict {
    /// Rule violations with their evidence.
    pub violations: Vec<String>,
    /// Updates that were acknowledged.
    pub acknowledged: u64,
    /// Updates whose answer was lost.
    pub unknown: u64,
    /// Reads that were answered.
    pub reads: u64,
    /// Conflict responses.
    pub conflicts: u64,
    /// Session epochs seen.
    pub epochs: u64,
    /// Queue messages acknowledged to their publishers.
    pub queued: u64,
    /// Queue messages that reached their reader, each counted once.
    pub received: u64,
    /// Received messages, including duplicates.
    pub receptions: u64,
    /// Average receptions per received message. 1 means exactly once.
    pub receptions_per_message: f64,
    /// Queues without an acknowledged message.
    pub idle_queues: u64,
    /// Single comparisons made.
    #[serde(rename = "compared")]
    pub comparisons: u64,
    /// The number of cases to which each conditional rule applied.
    #[serde(skip)]
    pub rules: BTreeMap<&'static str, u64>,
}

impl Verdict {
    fn check(&mut self, is_satisfied: bool, violation: impl FnOnce() -> String) {
        self.comparisons += 1;
        if !is_satisfied {
            self.violations.push(violation());
        }
    }

    fn check_if(
        &mut self,
        rule: &'static str,
        is_applicable: bool,
        is_satisfied: bool,
        evidence: &dyn std::fmt::Debug,
    ) {
        *self.rules.entry(rule).or_default() += u64::from(is_applicable);
        if is_applicable {
            self.check(is_satisfied, || {
                format!("violates \"{rule}\": {evidence:?}")
            });
        }
    }

    /// Returns whether too little was checked for the result to be meaningful.
    pub fn is_inconclusive(&self) -> bool {
        let is_idle = self.acknowledged == 0 || self.epochs == 0 || self.idle_queues > 0;
        self.comparisons < COMPARED_MIN || is_idle
    }
}

/// Checks all recorded events.
pub fn check_history(events: &Events) -> Verdict {
    let mut verdict = Verdict::default();
    for (device, operations) in &events.devices {
        check_device(device, operations, &mut verdict);
    }
    for (client, epochs) in &events.epochs {
        check_epochs(client, epochs, &mut verdict);
    }
    for (queue, acknowledged) in &events.acknowledged {
        let received = events.received.get(queue).map_or(&[][..], Vec::as_slice);
        check_queue(queue, acknowledged, received, &mut verdict);
    }

    delivery::check(events, &mut verdict);
    connections::check(events, &mut verdict);
    verdict.receptions_per_message = ratio(verdict.receptions, verdict.received);
    verdict
}

#[expect(
    clippy::cast_precision_loss,
    reason = "counts of one run are far below 2^52"
)]
fn ratio(count: u64, total: u64) -> f64 {
    count as f64 / total.max(1) as f64
}

fn check_device(device: &str, operations: &[Operation], verdict: &mut Verdict) {
    let acknowledged_markers = check_unique_versions(device, operations, verdict);
    let unanswered = unanswered_markers(operations);
    verdict.unknown += unanswered.len() as u64;
    check_real_time_order(device, operations, verdict);
    let read_markers = check_reads(
        device,
        operations,
        &acknowledged_markers,
        &unanswered,
        verdict,
    );
    check_version_gaps(
        device,
        &acknowledged_markers,
        &read_markers,
        unanswered.len(),
        verdict,
    );
    check_conflicts(device, operations, verdict);
    check_accepted_conditions(device, operations, verdict);
}

/// Rule 1. Returns the marker of each acknowledged version.
fn check_unique_versions(
    device: &str,
    operations: &[Operation],
    verdict: &mut Verdict,
) -> BTreeMap<u64, u64> {
    let mut acknowledged_markers = BTreeMap::new();
    for operation in operations {
        if let (Action::Update { marker, .. }, Outcome::Ok { version, .. }) =
            (&operation.action, &operation.outcome)
        {
            verdict.acknowledged += 1;
            let previous_marker = acknowledged_markers.insert(*version, *marker);
            verdict.check(previous_marker.is_none(), || {
                format!("{device}: version {version} was acknowledged twice ({previous_marker:?}, {marker})")
            });
        }
    }
    acknowledged_markers
}

/// Marker → when the update began, for updates whose answer was lost.
fn unanswered_markers(operations: &[Operation]) -> BTreeMap<u64, Duration> {
    operations
        .iter()
        .filter_map(|operation| match (&operation.action, &operation.outcome) {
            (Action::Update { marker, .. }, Outcome::Unknown) => {
                Some((*marker, operation.started_at))
            },
            _ => None,
        })
        .collect()
}

/// Rule 2. Sweeps over start times and tracks the highest version among the completed operations.
fn check_real_time_order(device: &str, operations: &[Operation], verdict: &mut Verdict) {
    let has_version = |operation: &&Operation| matches!(operation.outcome, Outcome::Ok { .. });
    let mut by_start: Vec<&Operation> = operations.iter().filter(has_version).collect();
    let mut by_end = by_start.clone();
    by_start.sort_by_key(|operation| operation.started_at);
    by_end.sort_by_key(|operation| operation.ended_at);

    let mut ended = by_end.into_iter().peekable();
    let mut min_version = 0;
    for operation in by_start {
        while let Some(predecessor) = ended.next_if(|other| other.ended_at < operation.started_at) {
            min_version = min_version.max(version_of(predecessor));
        }
        let version = version_of(operation);
        let is_update = matches!(operation.action, Action::Update { .. });
        verdict.check(
            if is_update {
                version > min_version
            } else {
                version >= min_version
            },
            || format!("{device}: {operation:?} after version {min_version} was returned"),
        );
    }

    for operation in operations.iter().filter(|o| o.outcome == Outcome::Missing) {
        let existed = operations
            .iter()
            .any(|o| has_version(&o) && o.ended_at < operation.started_at);
        verdict.check(!existed, || {
            format!("{device}: the shadow is gone: {operation:?}")
        });
    }
}

fn version_of(operation: &Operation) -> u64 {
    match operation.outcome {
        Outcome::Ok { version, .. } => version,
        _ => 0,
    }
}

/// Rule 3. Returns the markers of versions that were read but never acknowledged.
fn check_reads(
    device: &str,
    operations: &[Operation],
    acknowledged_markers: &BTreeMap<u64, u64>,
    unanswered: &BTreeMap<u64, Duration>,
    verdict: &mut Verdict,
) -> BTreeMap<u64, u64> {
    let mut read_markers: BTreeMap<u64, u64> = BTreeMap::new();
    for operation in operations
        .iter()
        .filter(|o| matches!(o.action, Action::Read))
    {
        let Outcome::Ok { version, marker } = operation.outcome else {
            continue;
        };
        verdict.reads += 1;
        let Some(marker) = marker else {
            verdict.check(false, || {
                format!("{device}: version {version} has lost its content: {operation:?}")
            });
            continue;
        };

        let is_consistent = if let Some(expected) = acknowledged_markers
            .get(&version)
            .or_else(|| read_markers.get(&version))
        {
            *expected == marker
        } else {
            let began_before = unanswered
                .get(&marker)
                .is_some_and(|started_at| *started_at < operation.ended_at);
            let is_unused = !read_markers.values().any(|other| *other == marker);
            read_markers.insert(version, marker);
            began_before && is_unused
        };
        verdict.check(is_consistent, || {
            format!("{device}: version {version} shows marker {marker}: {operation:?}")
        });
    }
    read_markers
}

/// Rule 5.
fn check_version_gaps(
    device: &str,
    acknowledged_markers: &BTreeMap<u64, u64>,
    read_markers: &BTreeMap<u64, u64>,
    unanswered_count: usize,
    verdict: &mut Verdict,
) {
    let highest_version = acknowledged_markers
        .keys()
        .chain(read_markers.keys())
        .max()
        .copied()
        .unwrap_or_default();
    let gaps = highest_version - acknowledged_markers.len() as u64;
    verdict.check(gaps <= unanswered_count as u64, || {
        format!("{device}: {gaps} versions up to {highest_version} belong to no acknowledged update, but only {unanswered_count} responses were lost")
    });
}

/// Rule 4: a conflict is wrong if the version was certainly the expected one in all its window.
fn check_conflicts(device: &str, operations: &[Operation], verdict: &mut Verdict) {
    for operation in operations.iter().filter(|o| o.outcome == Outcome::Conflict) {
        let Action::Update {
            expected: Some(expected),
            ..
        } = operation.action
        else {
            verdict.check(false, || {
                format!("{device}: a conflict without an expected version: {operation:?}")
            });
            continue;
        };
        verdict.conflicts += 1;

        let was_reached = operations
            .iter()
            .any(|o| version_of(o) == expected && o.ended_at < operation.started_at);
        let was_exceeded = operations.iter().any(|o| {
            let is_update = matches!(o.action, Action::Update { .. });
            let may_be_later = version_of(o) > expected || o.outcome == Outcome::Unknown;
            is_update && may_be_later && o.started_at < operation.ended_at
        });
        verdict.check(!was_reached || was_exceeded, || {
            format!("{device}: a conflict although the version was {expected}: {operation:?}")
        });
    }
}

/// Rule 4.
fn check_accepted_conditions(device: &str, operations: &[Operation], verdict: &mut Verdict) {
    // A read reveals the version of an update whose response was lost.
    let read_versions: BTreeMap<_, _> = operations
        .iter()
        .filter_map(|operation| match operation.outcome {
            Outcome::Ok { version, marker } => Some((marker?, version)),
            _ => None,
        })
        .collect();

    for operation in operations {
        let Action::Update {
            marker,
            expected: Some(expected),
        } = operation.action
        else {
            continue;
        };
        let version = match operation.outcome {
            Outcome::Ok { version, .. } => Some(version),
            _ => read_versions.get(&marker).copied(),
        };
        verdict.check_if(
            "G4 an applied conditional update had its version",
            version.is_some(),
            version == Some(expected + 1),
            &(device, operation),
        );
    }
}

/// Rule 6.
fn check_epochs(client: &str, epochs: &[u64], verdict: &mut Verdict) {
    verdict.epochs += epochs.len() as u64;
    for pair in epochs.windows(2) {
        if let [before, after] = pair {
            verdict.check(before < after, || {
                format!("{client}: session epoch {after} after {before}")
            });
        }
    }
}

/// Rule 7.
fn check_queue(queue: &str, acknowledged: &[u64], received: &[u64], verdict: &mut Verdict) {
    verdict.queued += acknowledged.len() as u64;
    verdict.idle_queues += u64::from(acknowledged.is_empty());

    let mut first_arrivals: Vec<u64> = Vec::new();
    let mut seen = BTreeSet::new();
    let acknowledged_set: BTreeSet<u64> = acknowledged.iter().copied().collect();
    for number in received {
        // An unacknowledged message was sent on a broken connection, so messages of the next
        // connection may overtake it.
        if seen.insert(*number) && acknowledged_set.contains(number) {
            first_arrivals.push(*number);
        }
    }

    verdict.received += seen.len() as u64;
    verdict.receptions += received.len() as u64;
    for number in acknowledged {
        verdict.check(seen.contains(number), || {
            format!("{queue}: message {number} was acknowledged and never arrived")
        });
    }

    for pair in first_arrivals.windows(2) {
        if let [before, after] = pair {
            verdict.check(before < after, || {
                format!("{queue}: message {before} arrived before {after}")
            });
        }
    }
}

#[cfg(test)]
mod tests;
