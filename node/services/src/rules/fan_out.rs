//! Counts the republishes of chains that have passed a shadow. Their branches run independently.

use std::collections::BTreeMap;

const GENERATION_SIZE: usize = 16_384;

/// Forgets the least recently used chains. Such a chain counts from zero again, and still ends at the
/// limit on its length.
#[derive(Default)]
pub(super) struct FanOut {
    current_counts: BTreeMap<u64, usize>,
    previous_counts: BTreeMap<u64, usize>,
}

impl FanOut {
    /// Returns the new count.
    pub(super) fn increment(&mut self, cause_id: u64) -> usize {
        if self.current_counts.len() >= GENERATION_SIZE {
            self.previous_counts = std::mem::take(&mut self.current_counts);
        }
        let count = self
            .current_counts
            .entry(cause_id)
            .or_insert_with(|| self.previous_counts.remove(&cause_id).unwrap_or(0));
        *count += 1;
        *count
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_active_chain_keeps_its_count_and_an_idle_one_is_forgotten() {
        let mut fan_out = FanOut::default();
        for round in 1..=2 * GENERATION_SIZE {
            assert_eq!(fan_out.increment(0), round);
            assert_eq!(fan_out.increment(round as u64), 1);
        }
        assert_eq!(fan_out.increment(1), 1);
    }
}
