//! Anti-replay window over a sender's sequence numbers.

/// Window size in packets. It far exceeds real reordering and takes 128 bytes.
const WINDOW_PACKETS: u64 = 1024;
const WORDS: usize = 16;

/// The numbers one sender has used: everything up to `highest - WINDOW_PACKETS`, and those marked above it.
#[derive(Clone, Debug, Default)]
pub(super) struct ReplayWindow {
    highest_number: u64,
    seen_bits: [u64; WORDS],
}

impl ReplayWindow {
    /// Returns `true` if the number is unseen. Numbers older than the window count as seen.
    pub(super) fn is_fresh(&self, number: u64) -> bool {
        if number > self.highest_number {
            return true;
        }
        number != 0 && self.highest_number - number < WINDOW_PACKETS && !self.is_marked(number)
    }

    /// Remembers a number.
    pub(super) fn accept(&mut self, number: u64) {
        if number > self.highest_number {
            // Clear the skipped bits. They are unused, or refer to numbers one `WINDOW_PACKETS` earlier.
            let skipped = (number - self.highest_number).min(WINDOW_PACKETS);
            for gap in 0..skipped {
                self.mark(number - gap, false);
            }
            self.highest_number = number;
        }
        if self.highest_number - number < WINDOW_PACKETS {
            self.mark(number, true);
        }
    }

    fn is_marked(&self, number: u64) -> bool {
        let (word_index, mask) = word_index_and_mask(number);
        self.seen_bits
            .get(word_index)
            .is_some_and(|bits| bits & mask != 0)
    }

    fn mark(&mut self, number: u64, is_seen: bool) {
        let (word_index, mask) = word_index_and_mask(number);
        if let Some(bits) = self.seen_bits.get_mut(word_index) {
            *bits = if is_seen { *bits | mask } else { *bits & !mask };
        }
    }
}

fn word_index_and_mask(number: u64) -> (usize, u64) {
    let slot = number % WINDOW_PACKETS;
    (
        usize::try_from(slot / 64).unwrap_or(usize::MAX),
        1 << (slot % 64),
    )
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use proptest::prelude::*;

    use super::*;

    proptest! {
        /// No number is accepted twice, and a new number inside the window is always accepted.
        #[test]
        fn each_number_inside_the_window_is_accepted_exactly_once(
            steps in prop::collection::vec((0_u64..40, any::<bool>(), 0_u64..3000), 1..400)
        ) {
            let mut window = ReplayWindow::default();
            let mut taken = BTreeSet::new();
            let mut front = 0_u64;
            for (forward, late, back) in steps {
                let number = if late {
                    front.saturating_sub(back)
                } else {
                    front += forward * forward;
                    front
                };
                let remembered = number > 0 && front.saturating_sub(number) < WINDOW_PACKETS;
                let highest = taken.last().copied().unwrap_or(0);
                let fresh = window.is_fresh(number);
                prop_assert!(!(fresh && taken.contains(&number)), "{number} is taken twice");
                if number > highest || (remembered && !taken.contains(&number)) {
                    prop_assert!(fresh, "{number} is refused after {highest}");
                }
                if fresh {
                    window.accept(number);
                    taken.insert(number);
                }
            }
        }
    }

    #[test]
    fn a_jump_to_the_end_of_numbers_forgets_what_was_before() {
        let mut window = ReplayWindow::default();
        window.accept(5);
        window.accept(u64::MAX);
        assert!(!window.is_fresh(u64::MAX));
        assert!(window.is_fresh(u64::MAX - 1));
        assert!(!window.is_fresh(6));
        assert!(!window.is_fresh(0));
    }
}
