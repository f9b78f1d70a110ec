//! Posting lists, stored as a single number, a sorted list or a bit set.

use super::bits::BitSet;

/// Shorter lists are never converted to bit sets.
const LIST_MIN: usize = 16;
/// The size of one list item in bits.
const BITS_PER_ITEM: usize = 32;

/// The numbers of the devices that have a value. Compact for unique values such as serial numbers.
#[derive(Debug, Default)]
pub(super) enum PostingList {
    #[default]
    Empty,
    One(u32),
    Few(Box<List>),
    Many(Box<BitSet>),
}

/// Sorted device numbers.
#[derive(Debug)]
pub(super) struct List(Vec<u32>);

impl PostingList {
    pub(super) fn insert(&mut self, number: u32) {
        match self {
            Self::Empty => *self = Self::One(number),
            Self::One(existing) if *existing == number => {},
            Self::One(existing) => {
                let list = vec![number.min(*existing), number.max(*existing)];
                *self = Self::Few(Box::new(List(list)));
            },
            Self::Few(list) => {
                if list.insert(number) {
                    *self = Self::Many(Box::new(list.0.iter().copied().collect()));
                }
            },
            // Convert a sparse set back to a list. The factor of two adds hysteresis.
            Self::Many(bits)
                if bits.ends_before(number) && bits.len() * 2 * BITS_PER_ITEM < number as usize =>
            {
                let mut list = Vec::with_capacity(bits.len() + 1);
                list.extend(bits.iter());
                list.push(number);
                *self = Self::Few(Box::new(List(list)));
            },
            Self::Many(bits) => bits.insert(number),
        }
    }

    pub(super) fn remove(&mut self, number: u32) {
        match self {
            Self::One(existing) if *existing == number => *self = Self::Empty,
            Self::Empty | Self::One(_) => {},
            Self::Few(list) => {
                if let Ok(index) = list.0.binary_search(&number) {
                    list.0.remove(index);
                }
            },
            Self::Many(bits) => bits.remove(number),
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        match self {
            Self::Empty => true,
            Self::One(_) => false,
            Self::Few(list) => list.0.is_empty(),
            Self::Many(bits) => bits.is_empty(),
        }
    }

    pub(super) fn len(&self) -> usize {
        match self {
            Self::Empty => 0,
            Self::One(_) => 1,
            Self::Few(list) => list.0.len(),
            Self::Many(bits) => bits.len(),
        }
    }

    pub(super) fn intersection_len(&self, set: &BitSet) -> usize {
        match self {
            Self::Empty => 0,
            Self::One(number) => usize::from(set.contains(*number)),
            Self::Few(list) => {
                let common = list.0.iter().filter(|number| set.contains(**number));
                common.count()
            },
            Self::Many(bits) => bits.intersection_len(set),
        }
    }

    pub(super) fn add_to(&self, set: &mut BitSet) {
        match self {
            Self::Empty => {},
            Self::One(number) => set.insert(*number),
            Self::Few(list) => list.0.iter().for_each(|number| set.insert(*number)),
            Self::Many(bits) => set.union_with(bits),
        }
    }

    pub(super) fn for_each(&self, mut visit: impl FnMut(u32)) {
        match self {
            Self::Empty => {},
            Self::One(number) => visit(*number),
            Self::Few(list) => list.0.iter().copied().for_each(visit),
            Self::Many(bits) => bits.iter().for_each(visit),
        }
    }

    pub(super) fn heap_bytes(&self) -> usize {
        match self {
            Self::Empty | Self::One(_) => 0,
            Self::Few(list) => size_of::<List>() + list.0.capacity() * size_of::<u32>(),
            Self::Many(bits) => size_of::<BitSet>() + bits.heap_bytes(),
        }
    }
}

impl List {
    /// Inserts a number. Returns whether a bit set would now be smaller.
    fn insert(&mut self, number: u32) -> bool {
        let Self(list) = self;
        let Err(index) = list.binary_search(&number) else {
            return false;
        };
        if list.len() == list.capacity() {
            list.reserve_exact(1 + list.len() / 4);
        }
        list.insert(index, number);
        let highest = list.last().copied().unwrap_or_default();
        list.len() >= LIST_MIN && list.len() * BITS_PER_ITEM > highest as usize
    }
}
