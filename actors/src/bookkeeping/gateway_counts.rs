//! How many clients of a shard are recorded with each gateway, and a digest of their connections. A gateway that has the same
//! digest need not name them; one that names as many has named them all, and the shard's table need not be walked: that would
//! cost the number of gateways times the number of devices.

use std::collections::BTreeMap;

use parking_lot::Mutex;

use super::incarnations::NO_LIFE;
use crate::gateway::digest::Digest;

/// The clients of one life of a gateway.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Heads {
    pub(crate) present: usize,
    /// When one came last, counted over the whole shard: else one that comes could stand in for one that is missing.
    last_arrival: u64,
    digest: Digest,
}

/// What one client counts as: the number of its gateway's life, and the digest of its connection.
pub(crate) type Head = (u32, Digest);

/// By the number of a life.
#[derive(Debug, Default)]
pub(crate) struct Headcount(Mutex<Counted>);

#[derive(Debug, Default)]
struct Counted {
    lives: BTreeMap<u32, Heads>,
    arrivals: u64,
}

impl Headcount {
    pub(crate) fn of(&self, life: u32) -> Heads {
        let counted = self.0.lock();
        counted.lives.get(&life).copied().unwrap_or_default()
    }

    /// The digest of a life's clients but these, which are looked at under the lock.
    pub(crate) fn digest(&self, life: u32, without: impl Iterator<Item = Head>) -> Digest {
        let counted = self.0.lock();
        let all = counted.lives.get(&life).copied().unwrap_or_default();
        let without = without.filter(|(of, _)| *of == life);
        all.digest - without.map(|(_, digest)| digest).sum()
    }

    /// Counts a client anew if `change` makes it another `head`. All under the lock: a recovery may clear the same slot.
    pub(crate) fn follow<T>(&self, head: impl Fn() -> Head, change: impl FnOnce() -> T) -> T {
        let mut counted = self.0.lock();
        let ((from, before), changed, (to, after)) = (head(), change(), head());
        if to != NO_LIFE {
            counted.arrivals += 1;
            let arrival = counted.arrivals;
            let heads = counted.lives.entry(to).or_default();
            heads.present += 1;
            heads.digest = heads.digest + after;
            if from != to {
                heads.last_arrival = arrival;
            }
        }
        if let Some(heads) = counted.lives.get_mut(&from) {
            heads.present -= 1;
            heads.digest = heads.digest - before;
            if heads.present == 0 {
                counted.lives.remove(&from);
            }
        }
        changed
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;

    #[test]
    fn one_that_comes_in_the_place_of_another_is_noticed() {
        let count = Headcount::default();
        let [first, second, third] = [const { Cell::new(NO_LIFE) }; 3];
        let moves = |client: &Cell<u32>, to| {
            count.follow(|| (client.get(), Digest::default()), || client.set(to));
        };
        moves(&first, 1);
        moves(&second, 1);
        let before = count.of(1);
        moves(&first, 1);
        assert_eq!(count.of(1), before);
        moves(&first, 2);
        moves(&third, 1);
        assert_eq!((count.of(1).present, count.of(2).present), (2, 1));
        assert_ne!(count.of(1), before);
        moves(&first, NO_LIFE);
        assert_eq!(count.of(2), Heads::default());
    }
}
