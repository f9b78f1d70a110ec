//! Queries about the faults of a run, which decide whether a conditional rule applies.

use std::{ops::Range, time::Duration};

use crate::history::{Disruption, Events};

/// The time for which elections, retries and reconnects continue after a fault.
const RECOVERY: Duration = Duration::from_secs(5);
/// The time in which gateways repeat the reports that an owner rejected while it loaded its shard.
const RESYNC: Duration = Duration::from_secs(2);

impl Events {
    pub fn is_fault_free(&self, period: Range<Duration>) -> bool {
        let with_resync = period.start.saturating_sub(RESYNC)..=period.end;
        self.has_stable_owners(*with_resync.start()..period.end)
            && !self.shard_loads.iter().any(|at| with_resync.contains(at))
            && self.disruptions_during(period).next().is_none()
    }

    pub(super) fn is_reachable(&self, node: u64, period: Range<Duration>) -> bool {
        self.disruptions_during(period)
            .all(|fault| !fault.unreachable.contains(&node))
    }

    pub(super) fn has_stable_owners(&self, period: Range<Duration>) -> bool {
        !self
            .owner_changes
            .iter()
            .any(|at| (period.start..=period.end).contains(at))
    }

    fn disruptions_during(&self, period: Range<Duration>) -> impl Iterator<Item = &Disruption> {
        let faults = self.disruptions.iter();
        faults.filter(move |fault| {
            fault.time.start <= period.end && fault.time.end + RECOVERY >= period.start
        })
    }
}
