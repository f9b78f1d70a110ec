//! The literal children of a node in the trie, by level.

use std::collections::BTreeMap;

use xxhash_rust::xxh3::xxh3_64;

/// Maximum number of children stored in a vector.
const FEW_MAX: usize = 16;

/// Below this size, the map becomes a vector again. The gap to `FEW_MAX` provides hysteresis.
const SHRINK_THRESHOLD: usize = FEW_MAX / 2;

/// Child nodes by level. Small sets use an exactly sized sorted vector, since most nodes have one
/// child. Large sets are keyed by hash.
///
/// Levels in a fleet share long prefixes (`device-0001`, `device-0002`), so string comparison is
/// slow, while comparing hashes takes one instruction. Order does not matter because children are
/// never listed. Clients could choose colliding levels, but that slows down only those levels and
/// is bounded by the filter limit per session.
#[derive(Clone, Debug)]
pub(super) enum Children<N> {
    Few(Vec<(Box<str>, N)>),
    /// Boxed to shrink the enum from 32 to 24 bytes.
    Many(Box<HashedChildren<N>>),
}

/// Keyed by hash and by rank among colliding levels. Ranks are contiguous.
type HashedChildren<N> = BTreeMap<(u64, u32), (Box<str>, N)>;

/// A key of [`HashedChildren`], or 0 and an index of the vector.
pub(super) type Position = (u64, u32);

impl<N> Default for Children<N> {
    fn default() -> Self {
        Self::Few(Vec::new())
    }
}

impl<N> Children<N> {
    pub(super) fn with_child(level: Box<str>, node: N) -> Self {
        Self::Few(vec![(level, node)])
    }

    pub(super) fn is_empty(&self) -> bool {
        match self {
            Self::Few(list) => list.is_empty(),
            Self::Many(map) => map.is_empty(),
        }
    }

    pub(super) fn get(&self, level: &str) -> Option<&N> {
        match self {
            Self::Few(list) => list.get(position(list, level).ok()?).map(|(_, node)| node),
            Self::Many(map) => {
                let hash = xxh3_64(level.as_bytes());
                ranks()
                    .map_while(|rank| map.get(&(hash, rank)))
                    .find_map(|(text, node)| (**text == *level).then_some(node))
            },
        }
    }

    pub(super) fn get_mut(&mut self, level: &str) -> Option<&mut N> {
        match self {
            Self::Few(list) => {
                let index = position(list, level).ok()?;
                list.get_mut(index).map(|(_, node)| node)
            },
            Self::Many(map) => {
                let key = find_key(map, level).ok()?;
                map.get_mut(&key).map(|(_, node)| node)
            },
        }
    }

    pub(super) fn get_or_insert_with(
        &mut self,
        level: &str,
        create_node: impl FnOnce() -> N,
    ) -> &mut N {
        if self.get(level).is_none() {
            self.insert(Box::from(level), create_node());
        }
        self.get_mut(level)
            .expect("the child exists or was just inserted")
    }

    /// Adds a child. `level` must not be present.
    fn insert(&mut self, level: Box<str>, node: N) {
        if let Self::Few(list) = self {
            let index = position(list, &level).unwrap_or_else(|index| index);
            if list.len() < FEW_MAX {
                list.reserve_exact(1);
                list.insert(index, (level, node));
                return;
            }

            let mut map = HashedChildren::new();
            for (level, node) in std::mem::take(list) {
                insert_in(&mut map, level, node);
            }
            *self = Self::Many(Box::new(map));
        }

        if let Self::Many(map) = self {
            insert_in(map, level, node);
        }
    }

    pub(super) fn remove(&mut self, level: &str) {
        match self {
            Self::Few(list) => {
                if let Ok(index) = position(list, level) {
                    list.remove(index);
                    list.shrink_to_fit();
                }
            },
            Self::Many(map) => {
                remove_from(map, level);
                self.shrink_if_small();
            },
        }
    }

    /// Returns the first child at or after a position, with its position and level.
    pub(super) fn seek(&mut self, from: Position) -> Option<(Position, &str, &mut N)> {
        match self {
            Self::Few(list) => {
                let (level, node) = list.get_mut(from.1 as usize)?;
                Some(((0, from.1), level, node))
            },
            Self::Many(map) => {
                let (position, (level, node)) = map.range_mut(from..).next()?;
                Some((*position, level, node))
            },
        }
    }

    /// Converts the map back to a vector if it has become small.
    fn shrink_if_small(&mut self) {
        if let Self::Many(map) = self
            && map.len() < SHRINK_THRESHOLD
        {
            let mut list: Vec<_> = std::mem::take(&mut **map).into_values().collect();
            list.sort_unstable_by(|(left, _), (right, _)| left.cmp(right));
            *self = Self::Few(list);
        }
    }

    /// Takes the child out if it is the only one.
    pub(super) fn take_only(&mut self) -> Option<(Box<str>, N)> {
        match self {
            Self::Few(list) if list.len() == 1 => list.pop(),
            Self::Few(_) | Self::Many(_) => None,
        }
    }

    #[cfg(test)]
    pub(super) fn for_each<'a>(&'a self, mut visit: impl FnMut(&'a str, &'a N)) {
        match self {
            Self::Few(list) => list.iter().for_each(|(level, node)| visit(level, node)),
            Self::Many(map) => map.values().for_each(|(level, node)| visit(level, node)),
        }
    }
}

fn position<N>(list: &[(Box<str>, N)], level: &str) -> Result<usize, usize> {
    list.binary_search_by(|(other, _)| (**other).cmp(level))
}

/// Returns the level's key, or `Err` with the first free key for it.
fn find_key<N>(map: &HashedChildren<N>, level: &str) -> Result<(u64, u32), (u64, u32)> {
    let hash = xxh3_64(level.as_bytes());
    for rank in ranks() {
        match map.get(&(hash, rank)) {
            Some((text, _)) if **text == *level => return Ok((hash, rank)),
            Some(_) => {},
            None => return Err((hash, rank)),
        }
    }
    Err((hash, u32::MAX))
}

fn insert_in<N>(map: &mut HashedChildren<N>, level: Box<str>, node: N) {
    let (Ok(key) | Err(key)) = find_key(map, &level);
    map.insert(key, (level, node));
}

fn remove_from<N>(map: &mut HashedChildren<N>, level: &str) {
    let Ok(key) = find_key(map, level) else {
        return;
    };
    map.remove(&key);

    // Move the last colliding entry into the gap to keep ranks contiguous.
    let last = ranks()
        .skip_while(|rank| *rank <= key.1)
        .map_while(|rank| map.contains_key(&(key.0, rank)).then_some((key.0, rank)));
    if let Some(last) = last.last()
        && let Some(moved) = map.remove(&last)
    {
        map.insert(key, moved);
    }
}

fn ranks() -> impl Iterator<Item = u32> {
    0..u32::MAX
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn children_equal_a_plain_map(
            steps in prop::collection::vec((0_u8..40, prop::option::of(any::<u8>())), 0..200),
        ) {
            let mut children = Children::default();
            let mut model = BTreeMap::new();
            for (level, value) in steps {
                let level = format!("device-{level}");
                if let Some(value) = value {
                    *children.get_or_insert_with(&level, || 0) = value;
                    model.insert(level.clone(), value);
                } else {
                    children.remove(&level);
                    model.remove(&level);
                }
                prop_assert_eq!(children.get(&level), model.get(&level));
                prop_assert_eq!(children.is_empty(), model.is_empty());
                let mut listed = BTreeMap::new();
                children.for_each(|level, value| {
                    listed.insert(level.to_owned(), *value);
                });
                prop_assert_eq!(&listed, &model);
            }
        }
    }

    #[test]
    fn levels_with_colliding_hashes_are_distinguished() {
        // Finding a real collision is impractical, so store three levels under one hash.
        let hash = xxh3_64(b"a");
        let mut crowd = HashedChildren::new();
        for (rank, level) in (0..).zip(["x", "y", "a"]) {
            crowd.insert((hash, rank), (Box::from(level), rank));
        }
        let mut children = Children::Many(Box::new(crowd));
        assert_eq!(children.get("a"), Some(&2));
        let Children::Many(crowd) = &mut children else {
            return;
        };
        assert_eq!(find_key(crowd, "a"), Ok((hash, 2)));
        let first = crowd.remove(&(hash, 0));
        assert!(first.is_some());
        crowd.insert((hash, 0), (Box::from("a"), 7));
        crowd.insert((hash, 2), (Box::from("z"), 9));
        remove_from(crowd, "a");
        let left: Vec<_> = crowd
            .iter()
            .map(|(key, (level, _))| (key.1, &**level))
            .collect();
        assert_eq!(left, [(0, "z"), (1, "y")]);
    }
}
