//! Detects duplicate and reordered messages by their sequence numbers.

/// Size of the duplicate detection window, below the highest number.
const WINDOW: u32 = 64;

/// Classification of a sequence number.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Arrival {
    /// Higher than all before.
    Next,
    /// New, but a higher one came first.
    Reordered,
    /// Seen before.
    Duplicate,
}

/// Reception state of one stream. Messages are numbered from 1.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Sequence {
    highest: u32,
    distinct_count: u32,
    /// The bit `n` stands for the number `highest - n`.
    seen_bitmap: u64,
}

impl Sequence {
    /// Starts tracking after `number`.
    pub(super) const fn joined_after(number: u32) -> Self {
        Self {
            highest: number,
            distinct_count: number,
            seen_bitmap: u64::MAX,
        }
    }

    /// Records and classifies a message.
    pub(super) fn observe(&mut self, number: u32) -> Arrival {
        if number > self.highest {
            let distance_ahead = number - self.highest;
            self.seen_bitmap = self.seen_bitmap.checked_shl(distance_ahead).unwrap_or(0) | 1;
            self.highest = number;
            self.distinct_count += 1;
            return Arrival::Next;
        }

        let distance_behind = self.highest - number;
        let was_seen = if distance_behind < WINDOW {
            let bit = 1 << distance_behind;
            let was_set = self.seen_bitmap & bit != 0;
            self.seen_bitmap |= bit;
            was_set
        } else {
            // Outside the window. If there are no gaps, it must be a duplicate.
            self.distinct_count == self.highest
        };
        if was_seen {
            return Arrival::Duplicate;
        }

        self.distinct_count += 1;
        Arrival::Reordered
    }

    /// Whether a message is known to have arrived.
    pub(super) const fn has(&self, number: u32) -> bool {
        number <= self.highest
            && self.highest - number < WINDOW
            && self.seen_bitmap & (1 << (self.highest - number)) != 0
    }

    /// Counts the missing messages below the highest number.
    pub(super) const fn gaps(&self) -> u32 {
        self.highest - self.distinct_count
    }

    /// Counts the missing messages up to `last_number`.
    pub(super) const fn missing(&self, last_number: u32) -> u32 {
        last_number.saturating_sub(self.distinct_count)
    }
}

#[cfg(test)]
mod tests {
    use super::{
        Arrival::{Duplicate, Next, Reordered},
        *,
    };

    #[test]
    fn duplicate_reordered_and_missing_messages_are_distinguished() {
        let mut stream = Sequence::default();
        let seen = [1, 2, 2, 5, 4, 4, 1].map(|number| stream.observe(number));
        assert_eq!(
            seen,
            [Next, Next, Duplicate, Next, Reordered, Duplicate, Duplicate]
        );
        assert!(stream.has(4) && !stream.has(3) && !stream.has(6));
        assert_eq!(stream.missing(5), 1);
        assert_eq!(stream.missing(7), 3);
    }

    #[test]
    fn a_number_outside_the_window_is_a_duplicate_unless_there_are_gaps() {
        let mut complete = Sequence::default();
        let mut with_gap = Sequence::default();
        for number in 1..=200 {
            complete.observe(number);
            if number != 3 {
                with_gap.observe(number);
            }
        }
        assert_eq!(complete.observe(3), Duplicate);
        assert_eq!(with_gap.observe(3), Reordered);
        assert_eq!(with_gap.missing(200), 0);
    }

    #[test]
    fn a_jump_beyond_the_window_keeps_the_missing_count() {
        let mut stream = Sequence::joined_after(10);
        assert_eq!(stream.observe(10), Duplicate);
        assert_eq!(stream.observe(211), Next);
        assert_eq!(stream.missing(211), 200);
    }
}
