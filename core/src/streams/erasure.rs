//! Erasures of device history. Shard 0 stores the log, and every node has a copy in memory.

use std::{collections::BTreeMap, ops::Bound};

use serde::{Deserialize, Serialize};

use crate::{ids::DeviceId, time::Timestamp};

/// The erasure of everything that the cluster received for a device before `cutoff`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Erasure {
    /// The position in the log. Numbers ascend with gaps, and are never 0.
    pub number: u64,
    pub device: DeviceId,
    pub cutoff: Timestamp,
}

impl Erasure {
    /// Returns the time of the log entry. It can be long after the cutoff, at a site or after a rebuild.
    pub const fn recorded_at(&self) -> Timestamp {
        Timestamp::from_millis(self.number)
    }
}

/// Inclusive positions in the log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ErasureProgress {
    /// In a page or a copy of the log, no erasure up to this one is missing.
    pub recorded: u64,
    /// No history store or archive has the data of these erasures any more.
    pub purged: u64,
    /// These erasures are deleted from the log.
    pub expired: u64,
    /// No Raft log, snapshot or state file has the bytes of these erasures any more.
    pub scrubbed: u64,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ErasurePage {
    pub erasures: Vec<Erasure>,
    pub progress: ErasureProgress,
    pub has_more: bool,
    /// Identifies a repair or a restore after which the log has not been rebuilt. Entries may be missing.
    pub rollback: Option<u64>,
}

/// A node's copy of the log.
#[derive(Debug, Default)]
pub struct ErasureLog {
    by_number: BTreeMap<u64, Erasure>,
    /// The number of each device's erasure with the latest cutoff.
    by_device: BTreeMap<Box<str>, u64>,
    progress: ErasureProgress,
}

impl ErasureLog {
    pub const fn progress(&self) -> ErasureProgress {
        self.progress
    }

    pub fn count(&self) -> usize {
        self.by_number.len()
    }

    pub fn latest(&self, device: &str) -> Option<&Erasure> {
        self.by_number.get(self.by_device.get(device)?)
    }

    /// Returns the earliest arrival time that is not erased.
    pub fn cutoff(&self, device: &str) -> Timestamp {
        self.latest(device).map_or_default(|erasure| erasure.cutoff)
    }

    /// Iterates in log order.
    pub fn after(&self, number: u64) -> impl Iterator<Item = &Erasure> {
        let newer_entries = self
            .by_number
            .range((Bound::Excluded(number), Bound::Unbounded));
        newer_entries.map(|(_, erasure)| erasure)
    }

    /// Adds an erasure, which may arrive before earlier ones. Each device keeps only its latest. Idempotent.
    pub fn insert(&mut self, erasure: Erasure) {
        let device = erasure.device.as_str();
        let sort_key = |erasure: &Erasure| (erasure.cutoff, erasure.number);
        if self.latest(device).map(sort_key) >= Some(sort_key(&erasure)) {
            return;
        }
        if let Some(previous_number) = self.by_device.insert(device.into(), erasure.number) {
            self.by_number.remove(&previous_number);
        }
        self.by_number.insert(erasure.number, erasure);
    }

    /// Adds a page that starts at or before [`ErasureProgress::recorded`]. Idempotent.
    pub fn apply(&mut self, page: ErasurePage) {
        for erasure in page.erasures {
            self.insert(erasure);
        }
        self.progress = ErasureProgress {
            recorded: self.progress.recorded.max(page.progress.recorded),
            purged: self.progress.purged.max(page.progress.purged),
            expired: self.progress.expired.max(page.progress.expired),
            scrubbed: self.progress.scrubbed.max(page.progress.scrubbed),
        };

        while let Some(oldest) = self.by_number.first_entry()
            && *oldest.key() <= self.progress.expired
        {
            let Erasure { number, device, .. } = oldest.remove();
            if self.by_device.get(device.as_str()) == Some(&number) {
                self.by_device.remove(device.as_str());
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_latest_cutoff_applies_in_any_order_until_its_erasure_expires() {
        let mut log = ErasureLog::default();
        for number in [1, 2, 1] {
            log.insert(Erasure {
                number,
                device: DeviceId::parse("d").unwrap(),
                cutoff: Timestamp::from_millis(number * 10),
            });
        }
        assert_eq!(log.progress().recorded, 0, "others may be missing");

        for (expired, cutoff, count) in [(0, 20, 1), (1, 20, 1), (2, 0, 0)] {
            let mut page = ErasurePage::default();
            page.progress.expired = expired;
            log.apply(page);
            assert_eq!((log.cutoff("d").millis(), log.count()), (cutoff, count));
        }
    }
}
