//! Rejected rows that ClickHouse may have stored, because their insert failed after it was sent.
//!
//! A gateway retries a rejected report in a new batch, and so with a new sequence. Readers recognize
//! the retry as a duplicate only if it gets its first sequence back.

use std::collections::BTreeSet;

use super::Rows;

/// More than five seconds of reports at 33,000 per second. Inserts stop after the first failure.
const ROWS_MAX: usize = 250_000;

/// The hash and the sequence of each row.
#[derive(Debug, Default)]
pub struct Unconfirmed(BTreeSet<(u64, [u8; 8])>);

impl Unconfirmed {
    pub fn remember(&mut self, mut rows: Rows) {
        rows.visit_sequences(|hash, sequence| {
            if self.0.len() < ROWS_MAX {
                self.0.insert((hash, *sequence));
            }
        });
    }

    /// Gives each retried row its first sequence. Removes and returns the entries of those rows.
    #[must_use]
    pub fn claim(&mut self, rows: &mut Rows) -> Self {
        let mut claimed = Self::default();
        if self.0.is_empty() {
            return claimed;
        }
        rows.visit_sequences(|hash, sequence| {
            let first = self
                .0
                .range((hash, [0; 8])..=(hash, [u8::MAX; 8]))
                .next()
                .copied();
            if let Some(entry) = first {
                *sequence = entry.1;
                self.0.remove(&entry);
                claimed.0.insert(entry);
            }
        });
        claimed
    }

    /// Takes back the entries of rows that were rejected again.
    pub fn release(&mut self, claimed: Self) {
        self.0.extend(claimed.0);
    }
}

#[cfg(test)]
mod tests {
    use umbel_core::{streams::Readings, time::Timestamp};

    use super::*;
    use crate::{Event, Kind};

    fn equal_rows(device: &str, sequences: &[u64]) -> Rows {
        let at = Timestamp::from_millis(1);
        let mut readings = Readings::default();
        readings.push("t", 2.0).unwrap();
        let event = Event::Note {
            kind: Kind::Event,
            summary: "opened".to_owned(),
            details: "{}".to_owned(),
        };

        let mut rows = Rows::default();
        for &sequence in sequences {
            rows.record(device, at, at, sequence, &readings);
            rows.record_event(device, at, at, sequence, &event);
        }
        rows
    }

    #[test]
    fn each_first_sequence_goes_to_one_retry() {
        let mut unconfirmed = Unconfirmed::default();
        unconfirmed.remember(equal_rows("a", &[1, 2]));
        assert!(unconfirmed.claim(&mut equal_rows("b", &[3])).0.is_empty());

        for _ in 0..2 {
            let mut retried = equal_rows("a", &[4, 5, 6]);
            let claimed = unconfirmed.claim(&mut retried);
            assert_eq!(retried, equal_rows("a", &[1, 2, 6]));
            unconfirmed.release(claimed);
        }
    }
}
