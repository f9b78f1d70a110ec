//! Who has a value: one, few as a list, many as bits.

use super::bits::Bits;

/// Fewer are always a list.
const LIST_MIN: usize = 16;
/// Bits that cost as much as one number of a list.
const BITS_A_NUMBER: usize = 32;

/// The numbers of the devices that have a value. Small where it is one, like the owner of a serial number.
#[derive(Debug, Default)]
pub(super) enum Holders {
    #[default]
    Nobody,
    One(u32),
    Few(Box<List>),
    Many(Box<Bits>),
}

/// Numbers in order.
#[derive(Debug)]
pub(super) struct List(Vec<u32>);

impl Holders {
    pub(super) fn insert(&mut self, number: u32) {
        match self {
            Self::Nobody => *self = Self::One(number),
            Self::One(one) if *one == number => {},
            Self::One(one) => {
                let list = vec![number.min(*one), number.max(*one)];
                *self = Self::Few(Box::new(List(list)));
            },
            Self::Few(list) => {
                if list.insert(number) {
                    *self = Self::Many(Box::new(list.0.iter().copied().collect()));
                }
            },
            // Those who come later rarely have it: twice as rare as would make bits of a list, so that it does not go to and fro.
            Self::Many(bits)
                if bits.ends_before(number) && bits.len() * 2 * BITS_A_NUMBER < number as usize =>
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
            Self::One(one) if *one == number => *self = Self::Nobody,
            Self::Nobody | Self::One(_) => {},
            Self::Few(list) => {
                if let Ok(at) = list.0.binary_search(&number) {
                    list.0.remove(at);
                }
            },
            Self::Many(bits) => bits.remove(number),
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        match self {
            Self::Nobody => true,
            Self::One(_) => false,
            Self::Few(list) => list.0.is_empty(),
            Self::Many(bits) => bits.is_empty(),
        }
    }

    pub(super) fn len(&self) -> usize {
        match self {
            Self::Nobody => 0,
            Self::One(_) => 1,
            Self::Few(list) => list.0.len(),
            Self::Many(bits) => bits.len(),
        }
    }

    /// How many of them are in a set.
    pub(super) fn shared(&self, set: &Bits) -> usize {
        match self {
            Self::Nobody => 0,
            Self::One(one) => usize::from(set.contains(*one)),
            Self::Few(list) => {
                let both = list.0.iter().filter(|number| set.contains(**number));
                both.count()
            },
            Self::Many(bits) => bits.shared(set),
        }
    }

    /// Adds them to a set.
    pub(super) fn add_to(&self, set: &mut Bits) {
        match self {
            Self::Nobody => {},
            Self::One(one) => set.insert(*one),
            Self::Few(list) => list.0.iter().for_each(|number| set.insert(*number)),
            Self::Many(bits) => set.add(bits),
        }
    }

    pub(super) fn for_each(&self, mut visit: impl FnMut(u32)) {
        match self {
            Self::Nobody => {},
            Self::One(one) => visit(*one),
            Self::Few(list) => list.0.iter().copied().for_each(visit),
            Self::Many(bits) => bits.iter().for_each(visit),
        }
    }

    /// What it costs beside itself.
    pub(super) fn heap(&self) -> usize {
        match self {
            Self::Nobody | Self::One(_) => 0,
            Self::Few(list) => size_of::<List>() + list.0.capacity() * size_of::<u32>(),
            Self::Many(bits) => size_of::<Bits>() + bits.heap(),
        }
    }
}

impl List {
    /// Whether it would cost less as bits from now on.
    fn insert(&mut self, number: u32) -> bool {
        let Self(list) = self;
        let Err(at) = list.binary_search(&number) else {
            return false;
        };
        if list.len() == list.capacity() {
            list.reserve_exact(1 + list.len() / 4);
        }
        list.insert(at, number);
        let highest = list.last().copied().unwrap_or_default();
        list.len() >= LIST_MIN && list.len() * BITS_A_NUMBER > highest as usize
    }
}
