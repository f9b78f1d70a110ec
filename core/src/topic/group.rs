//! Shared subscription groups. Each message is delivered to one member (MQTT 5.0, 4.8.2).

use super::small_map::{insert_exact, position};

/// Random probes before falling back to a full scan. They usually succeed unless few members are
/// preferred.
const PROBES: u64 = 4;

/// The members of one shared group on one filter.
#[derive(Clone, Debug)]
pub struct Group<K, V> {
    name: Box<str>,
    members: Vec<(K, V)>,
}

impl<K: Ord, V> Group<K, V> {
    pub(super) fn new(name: &str) -> Self {
        Self {
            name: Box::from(name),
            members: Vec::new(),
        }
    }

    pub fn name(&self) -> &str {
        &self.name
    }

    /// The number of members. A group in a trie has at least one.
    pub fn len(&self) -> usize {
        self.members.len()
    }

    pub fn is_empty(&self) -> bool {
        self.members.is_empty()
    }

    /// The members in the order of their keys.
    pub fn iter(&self) -> impl Iterator<Item = (&K, &V)> {
        self.members.iter().map(|(key, value)| (key, value))
    }

    /// Picks a member uniformly among the preferred ones (for example, those connected), or among
    /// all if none is preferred. Deterministic for a given group and random `seed`.
    pub fn pick(
        &self,
        seed: u64,
        mut is_preferred: impl FnMut(&K, &V) -> bool,
    ) -> Option<(&K, &V)> {
        for probe in 0..PROBES {
            let (key, value) = self.random_member(mix(seed, probe))?;
            if is_preferred(key, value) {
                return Some((key, value));
            }
        }

        let preferred_count = self
            .iter()
            .filter(|(key, value)| is_preferred(key, value))
            .count();
        if preferred_count == 0 {
            return self
                .random_member(mix(seed, PROBES))
                .map(|(key, value)| (key, value));
        }
        let position = random_index(mix(seed, PROBES), preferred_count);
        self.iter()
            .filter(|(key, value)| is_preferred(key, value))
            .nth(position)
    }

    pub(super) fn get(&self, key: &K) -> Option<&V> {
        let index = position(&self.members, key).ok()?;
        self.members.get(index).map(|(_, value)| value)
    }

    pub(super) fn get_mut(&mut self, key: &K) -> Option<&mut V> {
        let index = position(&self.members, key).ok()?;
        self.members.get_mut(index).map(|(_, value)| value)
    }

    pub(super) fn insert(&mut self, key: K, value: V) -> Option<V> {
        match position(&self.members, &key) {
            Ok(index) => self
                .members
                .get_mut(index)
                .map(|(_, old)| std::mem::replace(old, value)),
            Err(index) => {
                insert_exact(&mut self.members, index, (key, value));
                None
            },
        }
    }

    pub(super) fn remove(&mut self, key: &K) -> Option<V> {
        let index = position(&self.members, key).ok()?;
        Some(self.members.remove(index).1)
    }

    pub(super) fn retain(&mut self, mut should_keep: impl FnMut(&K, &mut V) -> bool) {
        self.members
            .retain_mut(|(key, value)| should_keep(key, value));
    }

    fn random_member(&self, random: u64) -> Option<&(K, V)> {
        self.members.get(random_index(random, self.members.len()))
    }
}

/// Derives independent random values from one, using the splitmix64 finalizer.
pub fn mix(seed: u64, step: u64) -> u64 {
    let z = seed.wrapping_add(step.wrapping_add(1).wrapping_mul(0x9e37_79b9_7f4a_7c15));
    let z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    z ^ (z >> 31)
}

fn random_index(random: u64, len: usize) -> usize {
    // Both conversions are exact on 64-bit targets and harmless on 32-bit targets.
    let len = u64::try_from(len).unwrap_or(u64::MAX);
    random
        .checked_rem(len)
        .and_then(|remainder| usize::try_from(remainder).ok())
        .unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn group(members: u64) -> Group<u64, ()> {
        let mut group = Group::new("g");
        for member in 0..members {
            group.insert(member, ());
        }
        group
    }

    #[test]
    fn picks_spread_evenly_over_the_preferred_members() {
        let group = group(50);
        for preferred in [1_u64, 5, 50] {
            let mut hits = vec![0_u64; 50];
            let draws = preferred * 2_000;
            for draw in 0..draws {
                let (member, ()) = group
                    .pick(draw, |key, ()| *key < preferred)
                    .expect("the group is not empty");
                hits[usize::try_from(*member).expect("small")] += 1;
            }
            for (member, hits) in hits.iter().enumerate() {
                if member < usize::try_from(preferred).expect("small") {
                    assert!(
                        (1_700..=2_300).contains(hits),
                        "member {member} of {preferred}: {hits}"
                    );
                } else {
                    assert_eq!(*hits, 0, "member {member} is not preferred");
                }
            }
        }
    }

    #[test]
    fn a_group_without_preferred_members_still_delivers() {
        let group = group(3);
        let mut hits = [0; 3];
        for draw in 0..3_000 {
            let (member, ()) = group
                .pick(draw, |_, ()| false)
                .expect("the group is not empty");
            hits[usize::try_from(*member).expect("small")] += 1;
        }
        assert!(
            hits.iter().all(|hits| (850..=1_150).contains(hits)),
            "{hits:?}"
        );
    }

    #[test]
    fn an_empty_group_picks_no_member() {
        assert_eq!(group(0).pick(7, |_, ()| true), None);
    }
}
