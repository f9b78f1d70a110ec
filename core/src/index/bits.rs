//! A growable bit set.

#[derive(Clone, Debug, Default)]
pub(super) struct BitSet(Vec<u64>);

impl BitSet {
    pub(super) fn insert(&mut self, number: u32) {
        let (word, mask) = word_and_mask(number);
        if word >= self.0.len() {
            let missing_words = word + 1 - self.0.len();
            // Grow by only a little, because devices arrive one at a time and there are many sets.
            if word >= self.0.capacity() {
                self.0.reserve_exact(missing_words + self.0.len() / 8);
            }
            self.0.extend(std::iter::repeat_n(0, missing_words));
        }

        if let Some(word) = self.0.get_mut(word) {
            *word |= mask;
        }
    }

    pub(super) fn remove(&mut self, number: u32) {
        let (word, mask) = word_and_mask(number);
        if let Some(word) = self.0.get_mut(word) {
            *word &= !mask;
        }
    }

    pub(super) fn contains(&self, number: u32) -> bool {
        let (word, mask) = word_and_mask(number);
        self.0.get(word).is_some_and(|word| word & mask != 0)
    }

    /// Returns whether inserting this number would grow the set.
    pub(super) fn ends_before(&self, number: u32) -> bool {
        word_and_mask(number).0 >= self.0.len()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.iter().all(|word| *word == 0)
    }

    pub(super) fn len(&self) -> usize {
        self.0.iter().map(|word| word.count_ones() as usize).sum()
    }

    pub(super) fn intersection_len(&self, other: &Self) -> usize {
        let pairs = self.0.iter().zip(&other.0);
        pairs
            .map(|(word, other)| (word & other).count_ones() as usize)
            .sum()
    }

    pub(super) fn intersect_with(&mut self, other: &Self) {
        self.0.truncate(other.0.len());
        for (word, other) in self.0.iter_mut().zip(&other.0) {
            *word &= other;
        }
    }

    pub(super) fn union_with(&mut self, other: &Self) {
        if self.0.len() < other.0.len() {
            self.0.resize(other.0.len(), 0);
        }
        for (word, other) in self.0.iter_mut().zip(&other.0) {
            *word |= other;
        }
    }

    pub(super) fn difference_with(&mut self, other: &Self) {
        for (word, other) in self.0.iter_mut().zip(&other.0) {
            *word &= !other;
        }
    }

    /// Iterates in ascending order.
    pub(super) fn iter(&self) -> impl Iterator<Item = u32> {
        let words = self.0.iter().zip((0..).step_by(64));
        words.flat_map(|(word, base): (_, u32)| {
            let mut remaining = *word;
            std::iter::from_fn(move || {
                let bit = remaining.trailing_zeros();
                remaining &= remaining.checked_sub(1)?;
                Some(base + bit)
            })
        })
    }

    pub(super) fn heap_bytes(&self) -> usize {
        self.0.capacity() * size_of::<u64>()
    }
}

impl FromIterator<u32> for BitSet {
    fn from_iter<I: IntoIterator<Item = u32>>(numbers: I) -> Self {
        let mut bits = Self::default();
        for number in numbers {
            bits.insert(number);
        }
        bits
    }
}

/// Returns the word index and the mask of a number.
const fn word_and_mask(number: u32) -> (usize, u64) {
    ((number / 64) as usize, 1 << (number % 64))
}
