//! Which certificates devices came with in this hour: collected here, and noted in batches by whoever takes them.

use std::{collections::HashSet, mem};

use parking_lot::Mutex;
use umbel_core::{
    certificates::{CertificateId, hour},
    time::Timestamp,
};

/// Uses that wait to be noted; a certificate that finds no room is noted when it comes again.
const DUE_MAX: usize = 100_000;
/// Certificates that are remembered as noted: 10 MB at most. Beyond, some are noted again, which changes nothing.
const SEEN_MAX: usize = 900_000;

/// See the module.
#[derive(Debug, Default)]
pub(crate) struct Uses(Mutex<Hour>);

#[derive(Debug, Default)]
struct Hour {
    begins: Timestamp,
    /// The first bytes of their ids: chance makes them different.
    seen: HashSet<u64>,
    due: Vec<(CertificateId, Timestamp)>,
}

impl Uses {
    /// Somebody came with a certificate that is good.
    pub(super) fn add(&self, id: CertificateId, now: Timestamp) {
        let (mut all, begins) = (self.0.lock(), hour(now));
        if all.begins != begins || all.seen.len() >= SEEN_MAX {
            all.begins = begins;
            all.seen.clear();
        }
        let [first, ..] = id.as_bytes().as_chunks::<8>().0 else {
            return;
        };
        if all.due.len() < DUE_MAX && all.seen.insert(u64::from_le_bytes(*first)) {
            all.due.push((id, now));
        }
    }

    /// What is to be noted now, and no more than this.
    pub(crate) fn take(&self, limit: usize) -> Vec<(CertificateId, Timestamp)> {
        let due = &mut self.0.lock().due;
        let rest = due.split_off(due.len().min(limit));
        mem::replace(due, rest)
    }

    /// Takes back what could not be noted.
    pub(crate) fn put_back(&self, uses: Vec<(CertificateId, Timestamp)>) {
        let due = &mut self.0.lock().due;
        due.extend(uses);
        due.truncate(DUE_MAX);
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
    fn a_certificate_that_is_used_all_the_time_is_noted_once_an_hour() {
        let (uses, begin) = (Uses::default(), hour(Timestamp::from_millis(1 << 40)));
        let mut noted = Vec::new();
        for minute in 0..150_u32 {
            uses.add(id(minute % 2), begin + minute * Duration::from_mins(1));
            noted.extend(uses.take(9));
        }
        let minutes = noted.iter().map(|(_, at)| at.since(begin).as_secs() / 60);
        assert_eq!(minutes.collect::<Vec<_>>(), [0, 1, 60, 61, 120, 121]);
    }

    #[test]
    fn what_cannot_be_noted_stays_due_and_takes_bounded_room() {
        let (uses, now) = (Uses::default(), Timestamp::default());
        for number in 0..100_010 {
            uses.add(id(number), now);
        }
        let taken = uses.take(10);
        assert_eq!((taken.len(), taken[9].0), (10, id(9)));
        uses.put_back(taken);
        assert_eq!(uses.take(usize::MAX).len(), DUE_MAX);
        uses.add(id(100_009), now);
        assert_eq!(uses.take(9).len(), 1, "there was no room for it before");
    }
}
