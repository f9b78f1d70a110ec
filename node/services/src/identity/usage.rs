//! Collects the certificates used in the current hour, to be recorded in batches.

use std::{collections::HashSet, mem};

use parking_lot::Mutex;
use umbel_core::{
    certificates::{CertificateId, floor_to_hour},
    time::Timestamp,
};

/// Maximum number of pending uses. A certificate that does not fit is queued at its next use.
const PENDING_MAX: usize = 100_000;
/// Size of the deduplication set: at most 10 MB. Beyond it, some uses are recorded twice, which is
/// harmless.
const SEEN_MAX: usize = 900_000;

#[derive(Debug, Default)]
pub(crate) struct CertificateUses(Mutex<HourlyUses>);

#[derive(Debug, Default)]
struct HourlyUses {
    hour_start: Timestamp,
    /// Prefixes of certificate IDs. Collisions are unlikely.
    seen_id_prefixes: HashSet<u64>,
    pending: Vec<(CertificateId, Timestamp)>,
}

impl CertificateUses {
    /// Queues the use of a valid certificate.
    pub(super) fn add(&self, id: CertificateId, now: Timestamp) {
        let mut uses = self.0.lock();
        let hour_start = floor_to_hour(now);
        if uses.hour_start != hour_start || uses.seen_id_prefixes.len() >= SEEN_MAX {
            uses.hour_start = hour_start;
            uses.seen_id_prefixes.clear();
        }
        let [id_prefix, ..] = id.as_bytes().as_chunks::<8>().0 else {
            return;
        };
        if uses.pending.len() < PENDING_MAX
            && uses.seen_id_prefixes.insert(u64::from_le_bytes(*id_prefix))
        {
            uses.pending.push((id, now));
        }
    }

    /// Removes up to `limit` pending uses.
    pub(crate) fn take(&self, limit: usize) -> Vec<(CertificateId, Timestamp)> {
        let pending = &mut self.0.lock().pending;
        let rest = pending.split_off(pending.len().min(limit));
        mem::replace(pending, rest)
    }

    /// Requeues uses that could not be recorded.
    pub(crate) fn requeue(&self, uses: Vec<(CertificateId, Timestamp)>) {
        let pending = &mut self.0.lock().pending;
        pending.extend(uses);
        pending.truncate(PENDING_MAX);
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    fn id(number: u32) -> CertificateId {
        let mut digest = [0; 32];
        digest[..4].copy_from_slice(&number.to_be_bytes());
        CertificateId::new(digest)
    }

    #[test]
    fn certificate_use_is_recorded_once_per_hour() {
        let (uses, start) = (
            CertificateUses::default(),
            floor_to_hour(Timestamp::from_millis(1 << 40)),
        );
        let mut recorded = Vec::new();
        for minute in 0..150_u32 {
            uses.add(id(minute % 2), start + minute * Duration::from_mins(1));
            recorded.extend(uses.take(9));
        }
        let minutes = recorded
            .iter()
            .map(|(_, at)| at.since(start).as_secs() / 60);
        assert_eq!(minutes.collect::<Vec<_>>(), [0, 1, 60, 61, 120, 121]);
    }

    #[test]
    fn failed_uses_are_requeued_within_the_limit() {
        let (uses, now) = (CertificateUses::default(), Timestamp::default());
        for number in 0..100_010 {
            uses.add(id(number), now);
        }
        let batch = uses.take(10);
        assert_eq!((batch.len(), batch[9].0), (10, id(9)));
        uses.requeue(batch);
        assert_eq!(uses.take(usize::MAX).len(), PENDING_MAX);
        uses.add(id(100_009), now);
        assert_eq!(uses.take(9).len(), 1, "there was no room for it before");
    }
}
