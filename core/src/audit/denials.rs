//! Aggregates denied requests, so that a caller that retries rapidly cannot flood the log.

use std::{
    collections::{BTreeMap, btree_map},
    net::IpAddr,
    time::Duration,
};

use super::entry::{AuditCredential, Entry};
use crate::time::Timestamp;

/// Denials within this time of the first one share an entry.
pub const AGGREGATION_WINDOW: Duration = Duration::from_mins(1);
/// Maximum distinct callers and addresses per window. The rest share one anonymous entry.
pub const AGGREGATES_MAX: usize = 256;

/// Recent denials, by caller, address and cause (if any).
#[derive(Debug, Default)]
pub struct DenialAggregator(BTreeMap<(String, Option<IpAddr>, Option<String>), Entry>);

impl DenialAggregator {
    /// Counts a denial. Returns the first entry for each key, which the caller writes immediately.
    pub fn add(&mut self, entry: Entry) -> Option<Entry> {
        let mut entry = entry;
        let mut key = (entry.caller.clone(), entry.address, entry.after.clone());
        if self.0.len() >= AGGREGATES_MAX && !self.0.contains_key(&key) {
            key = (String::new(), None, None);
            entry = Entry {
                caller: String::new(),
                credential: AuditCredential::Nothing,
                address: None,
                name: None,
                device: None,
                ..entry
            };
        }

        match self.0.entry(key) {
            btree_map::Entry::Vacant(slot) => Some(slot.insert(entry).clone()),
            btree_map::Entry::Occupied(mut aggregate) => {
                let aggregate = aggregate.get_mut();
                aggregate.count = aggregate.count.saturating_add(1);
                None
            },
        }
    }

    /// Removes the expired aggregates, or all of them for `None`. Returns those with several
    /// denials, which the caller rewrites under the same ID.
    pub fn take(&mut self, now: Option<Timestamp>) -> Vec<Entry> {
        let is_expired = |_: &_, aggregate: &mut Entry| {
            now.is_none_or(|now| now.since(aggregate.id.at) >= AGGREGATION_WINDOW)
        };
        let expired = self.0.extract_if(.., is_expired);
        expired
            .map(|(_, aggregate)| aggregate)
            .filter(|aggregate| aggregate.count > 1)
            .collect()
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::{super::entry::tests::entry, *};

    const MINUTE: u64 = 60_000;

    #[test]
    fn denials_within_a_minute_are_aggregated() {
        let mut refusals = DenialAggregator::default();
        let first = refusals
            .add(entry(0, "eve"))
            .expect("the first denial is written immediately");
        assert_eq!(first.count, 1);
        for at in 1..5 {
            assert_eq!(refusals.add(entry(at, "eve")), None);
        }
        assert!(refusals.add(entry(5, "bob")).is_some());
        let now = |at| Some(Timestamp::from_millis(at));
        assert_eq!(refusals.take(now(MINUTE - 1)), []);
        let sums = refusals.take(now(2 * MINUTE));
        assert_eq!(sums, [Entry { count: 5, ..first }], "bob tried once");
        assert!(refusals.is_empty());
        assert!(refusals.add(entry(MINUTE, "eve")).is_some(), "a new minute");
    }

    #[test]
    fn callers_beyond_the_limit_share_one_entry() {
        let mut refusals = DenialAggregator::default();
        let written = (0..10_000).filter_map(|n: u64| refusals.add(entry(n, &format!("u{n}"))));
        assert_eq!(written.count(), AGGREGATES_MAX + 1);
        let sums = refusals.take(None);
        let [others] = sums.as_slice() else {
            panic!("{sums:?}")
        };
        assert_eq!((others.caller.as_str(), others.count), ("", 10_000 - 256));
    }
}
