//! Quarantine: tracks a shard's devices whose actors failed recently, or too often to be restarted.

use std::collections::BTreeMap;

use umbel_core::{
    ids::ClientId,
    time::{Tick, Timestamp},
};

use super::restart_policy::{Directive, RecentFailures, RestartPolicy};
use crate::model::Quarantined;

/// Table size above which expired failures are pruned.
const PRUNE_THRESHOLD: usize = 256;

/// Maximum stored length of a failure message, in bytes.
const MESSAGE_BYTES_MAX: usize = 256;

#[derive(Debug, Default)]
struct FailureRecord {
    failures: RecentFailures,
    message: String,
    quarantined_at: Option<Timestamp>,
}

/// Failures and quarantines by device.
#[derive(Debug, Default)]
pub(crate) struct FailureTable {
    records: BTreeMap<ClientId, FailureRecord>,
    /// Table size after the last pruning.
    len_after_prune: usize,
}

impl FailureTable {
    /// Records a failure and returns the action to take.
    pub(crate) fn record_failure(
        &mut self,
        device: &ClientId,
        message: &str,
        policy: &RestartPolicy,
        now: Tick,
        wall_time: Timestamp,
    ) -> Directive {
        // Doubling keeps the amortized cost constant when a whole fleet fails at once.
        if self.records.len() > PRUNE_THRESHOLD.max(2 * self.len_after_prune) {
            self.records.retain(|_, record| {
                record.quarantined_at.is_some() || !record.failures.is_forgotten(policy, now)
            });
            self.len_after_prune = self.records.len();
        }

        let record = self.records.entry(device.clone()).or_default();
        let end = message.floor_char_boundary(MESSAGE_BYTES_MAX);
        message
            .get(..end)
            .unwrap_or_default()
            .clone_into(&mut record.message);

        let directive = record.failures.record_failure(policy, now);
        if directive == Directive::Quarantine {
            record.quarantined_at = Some(wall_time);
        }
        directive
    }

    /// The last failure of a device.
    pub(crate) fn message(&self, device: &ClientId) -> Option<&str> {
        self.records
            .get(device)
            .map(|record| record.message.as_str())
    }

    /// Releases a device and clears its failures. Returns `false` if it was not quarantined.
    pub(crate) fn release(&mut self, device: &ClientId) -> bool {
        let is_quarantined = self
            .records
            .get(device)
            .is_some_and(|record| record.quarantined_at.is_some());
        if is_quarantined {
            self.records.remove(device);
        }
        is_quarantined
    }

    pub(crate) fn quarantined(&self) -> impl Iterator<Item = Quarantined> {
        self.records.iter().filter_map(|(device, record)| {
            record.quarantined_at.map(|since| Quarantined {
                device: device.clone(),
                since,
                failures: record.failures.count(),
                message: record.message.clone(),
            })
        })
    }

    pub(crate) fn quarantined_count(&self) -> usize {
        self.records
            .values()
            .filter(|record| record.quarantined_at.is_some())
            .count()
    }
}
