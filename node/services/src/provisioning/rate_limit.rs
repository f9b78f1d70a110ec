//! How much one certificate for bootstrap may ask for: whoever stole one is slowed down.

use std::{collections::BTreeMap, sync::Arc};

use umbel_core::time::Timestamp;

/// Certificates that are told apart in one minute; the others share one bound.
const TOLD_APART_MAX: usize = 10_000;
const MINUTE: u64 = 60_000;

/// Requests of this minute, by certificate.
#[derive(Debug, Default)]
pub(super) struct Pace {
    minute: u64,
    counts: BTreeMap<Arc<str>, u64>,
}

impl Pace {
    /// Counts a request; whether it is one of the first `most` of its minute.
    pub(super) fn allows(&mut self, principal: &Arc<str>, most: u64, now: Timestamp) -> bool {
        let minute = now.millis() / MINUTE;
        if self.minute != minute {
            self.minute = minute;
            self.counts.clear();
        }
        let is_known = self.counts.contains_key(principal);
        let place = if is_known || self.counts.len() < TOLD_APART_MAX {
            Arc::clone(principal)
        } else {
            Arc::from("")
        };
        let count = self.counts.entry(place).or_default();
        *count += 1;
        *count <= most
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_certificate_has_so_many_requests_a_minute() {
        let (mut pace, one, other) = (Pace::default(), Arc::from("one"), Arc::from("other"));
        let at = Timestamp::from_millis;
        let of_one: Vec<_> = (0..4).map(|_| pace.allows(&one, 3, at(0))).collect();
        assert_eq!(of_one, [true, true, true, false]);
        assert!(pace.allows(&other, 3, at(MINUTE - 1)));
        assert!(pace.allows(&one, 3, at(MINUTE)));
    }
}
