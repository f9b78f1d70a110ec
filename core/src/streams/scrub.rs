//! The schedule for the removal of erased bytes from the files of the shards.

use std::{collections::BTreeSet, time::Duration};

use serde::{Deserialize, Serialize};

use super::ErasureLog;
use crate::{ids::NodeId, time::Timestamp};

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum ScrubStep {
    /// Runs on all nodes first, so that a rewritten node receives no old snapshot.
    Compact,
    Rewrite,
}

/// An unfinished scrub. Part of the stored format.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ScrubProgress {
    /// The position in the erasure log that the scrub reaches.
    pub target: u64,
    pub finished: BTreeSet<(ScrubStep, NodeId)>,
}

impl ErasureLog {
    /// Returns the position that a scrub can reach, if one is due. `trimmed_at` is the time up to
    /// which the change logs should be deleted. A position is also a time, because the number of an
    /// erasure is at least its cutoff in milliseconds.
    pub fn due_scrub(&self, trimmed_at: Timestamp, interval: Duration) -> Option<u64> {
        let progress = self.progress();
        let target = progress.purged.min(trimmed_at.millis());
        let next_erasure = self.after(progress.scrubbed).next();
        let is_pending = progress.expired > progress.scrubbed
            || next_erasure.is_some_and(|erasure| erasure.number <= target);
        let elapsed = trimmed_at.since(Timestamp::from_millis(progress.scrubbed));
        (is_pending && elapsed >= interval).then_some(target)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        ids::DeviceId,
        streams::{Erasure, ErasurePage},
    };

    #[test]
    fn a_scrub_needs_a_purged_erasure_a_trimmed_change_log_and_the_interval() {
        for (purged, expired, scrubbed, trimmed, expected) in [
            (100, 0, 0, 100, Some(100)),
            (0, 0, 0, 900, None),
            (100, 0, 0, 99, None),
            (100, 0, 90, 139, None),
            (100, 0, 90, 140, Some(100)),
            (100, 0, 100, 900, None),
            (100, 100, 0, 900, Some(100)),
            (100, 100, 100, 900, None),
        ] {
            let mut page = ErasurePage::default();
            page.erasures.push(Erasure {
                number: 100,
                device: DeviceId::parse("d").unwrap(),
                cutoff: Timestamp::from_millis(100),
            });
            page.progress.purged = purged;
            page.progress.expired = expired;
            page.progress.scrubbed = scrubbed;
            let mut log = ErasureLog::default();
            log.apply(page);

            let due = log.due_scrub(Timestamp::from_millis(trimmed), Duration::from_millis(50));
            assert_eq!(due, expected, "{log:?} at {trimmed}");
        }
    }
}
