//! Finds the end of a follower's log without sending entries that the follower has.
//!
//! A new leader of openraft bisects its log, and sends each range of up to 300 entries in full. The
//! log reader instead returns one entry from the end of a new range, the *probe*. The network
//! adapter recognizes the gap before it, and sends only its log ID. A follower that has this ID has
//! all earlier entries too.

use std::ops::Range;

use openraft::{LogIdOptionExt as _, raft::AppendEntriesRequest};

use crate::raft::types::{EntryId, Types};

/// A shorter gap is not worth a round trip.
const SKIPPED_ENTRIES_MIN: u64 = 2;
/// Each failed probe multiplies the distance from the end of the range by this factor.
const BACKOFF_FACTOR: u64 = 4;

/// The last read for one follower.
#[derive(Clone, Copy, Debug, Default)]
pub(super) enum LastRead {
    #[default]
    None,
    Entries {
        start: u64,
        end: u64,
    },
    Probe {
        start: u64,
        index: u64,
        distance: u64,
    },
}

impl LastRead {
    /// Returns the part of `wanted` to read. It starts where the follower's last response points.
    pub(super) fn advance(&mut self, wanted: Range<u64>, log_end: u64) -> Range<u64> {
        let Range { start, end } = wanted;
        let first_entry = start..end.min(start + 1);

        let distance = match *self {
            // openraft retries an unreachable follower several times a second.
            Self::Entries { start: last, .. } if last == start => return self.entries(first_entry),
            Self::Entries {
                start: last_start,
                end: last_end,
            } if (last_start..=last_end).contains(&start) => return self.entries(wanted),
            Self::Probe { index, .. } if index + 1 == start => return self.entries(wanted),
            Self::Probe {
                start: last,
                distance,
                ..
            } if last == start => distance * BACKOFF_FACTOR,
            // No follower has the first entry of a new leader yet.
            Self::None | Self::Entries { .. } | Self::Probe { .. } => 1 + u64::from(end == log_end),
        };

        let index = end.saturating_sub(distance);
        if index < start + SKIPPED_ENTRIES_MIN {
            return self.entries(wanted);
        }
        *self = Self::Probe {
            start,
            index,
            distance,
        };
        index..index + 1
    }

    fn entries(&mut self, range: Range<u64>) -> Range<u64> {
        *self = Self::Entries {
            start: range.start,
            end: range.end,
        };
        range
    }
}

/// Returns the log ID to probe, if the request's entry does not follow its previous log ID.
pub(super) fn probed_id(request: &AppendEntriesRequest<Types>) -> Option<EntryId> {
    let first = request.entries.first()?.log_id;
    (first.index != request.prev_log_id.next_index()).then_some(first)
}

/// Builds an append without entries, which succeeds if the follower has the entry `id`.
pub(super) fn has_entry(
    request: &AppendEntriesRequest<Types>,
    id: Option<EntryId>,
) -> AppendEntriesRequest<Types> {
    AppendEntriesRequest {
        vote: request.vote,
        prev_log_id: id,
        entries: Vec::new(),
        leader_commit: request.leader_commit,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn reads<const N: usize>(ranges: [Range<u64>; N]) -> [Range<u64>; N] {
        let mut last = LastRead::default();
        ranges.map(|wanted| last.advance(wanted, 1_001))
    }

    #[test]
    fn a_current_follower_gets_only_the_entry_of_the_new_term() {
        assert_eq!(
            reads([496..796, 896..1_001, 1_000..1_001]),
            [795..796, 999..1_000, 1_000..1_001]
        );
    }

    #[test]
    fn a_lagging_follower_gets_the_entries_after_the_first_probe_that_it_has() {
        assert_eq!(
            reads([896..1_001, 896..1_001, 994..1_001]),
            [999..1_000, 993..994, 994..1_001]
        );
    }

    #[test]
    fn retries_for_a_follower_read_one_entry_until_it_makes_progress() {
        assert_eq!(
            reads([10..20, 10..20, 10..20, 10..20, 11..20, 11..20]),
            [19..20, 16..17, 10..20, 10..11, 11..20, 11..12]
        );
    }
}
