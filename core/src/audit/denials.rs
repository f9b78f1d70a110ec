//! Refused tries, summed: whoever is refused may ask again a thousand times a second, and must not fill the log.

use std::{
    collections::{BTreeMap, btree_map},
    net::IpAddr,
    time::Duration,
};

use super::entry::{Entry, Proof};
use crate::time::Timestamp;

/// Tries within this time after the first are told by one entry.
pub const PERIOD: Duration = Duration::from_mins(1);
/// Most pairs of somebody and an address that are told apart in that time. The others are told as one, without a name.
pub const SUMS_MAX: usize = 256;

/// Tries of the last moment, by who, from where, and by cause if the entry names one.
#[derive(Debug, Default)]
pub struct Refusals(BTreeMap<(String, Option<IpAddr>, Option<String>), Entry>);

impl Refusals {
    /// Counts a try. The first of its kind is given back, to be written at once.
    pub fn add(&mut self, entry: Entry) -> Option<Entry> {
        let mut entry = entry;
        let mut who = (entry.by.clone(), entry.address, entry.after.clone());
        if self.0.len() >= SUMS_MAX && !self.0.contains_key(&who) {
            who = (String::new(), None, None);
            entry = Entry {
                by: String::new(),
                proof: Proof::Nothing,
                address: None,
                name: None,
                device: None,
                ..entry
            };
        }
        match self.0.entry(who) {
            btree_map::Entry::Vacant(place) => Some(place.insert(entry).clone()),
            btree_map::Entry::Occupied(mut sum) => {
                let sum = sum.get_mut();
                sum.count = sum.count.saturating_add(1);
                None
            },
        }
    }

    /// Takes out the sums whose time is over, or all of them; those of more than one try are to be written again, under the
    /// same stamp.
    pub fn take(&mut self, now: Option<Timestamp>) -> Vec<Entry> {
        let is_over =
            |_: &_, sum: &mut Entry| now.is_none_or(|now| now.since(sum.stamp.at) >= PERIOD);
        let over = self.0.extract_if(.., is_over);
        over.map(|(_, sum)| sum)
            .filter(|sum| sum.count > 1)
            .collect()
    }

    /// Whether there is nothing to take.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::{super::entry::tests::entry, *};

    const MINUTE: u64 = 60_000;

    #[test]
    fn tries_of_one_minute_are_one_entry_that_counts_them() {
        let mut refusals = Refusals::default();
        let first = refusals.add(entry(0, "eve")).expect("written at once");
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
    fn strangers_without_number_share_one_entry() {
        let mut refusals = Refusals::default();
        let written = (0..10_000).filter_map(|n: u64| refusals.add(entry(n, &format!("u{n}"))));
        assert_eq!(written.count(), SUMS_MAX + 1);
        let sums = refusals.take(None);
        let [others] = sums.as_slice() else {
            panic!("{sums:?}")
        };
        assert_eq!((others.by.as_str(), others.count), ("", 10_000 - 256));
    }
}
