//! An ordered map whose clones share memory.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Bound,
    sync::Arc,
};

/// A chunk with more entries is split.
const CHUNK_MAX: usize = 64;

/// An ordered copy-on-write map. A clone is a snapshot and copies nothing. A write copies one chunk of entries and the list of
/// chunks, so a consumer can keep the last snapshot and process only [what changed](Self::changed_since).
#[derive(Clone, Debug)]
pub struct SharedMap<K, V> {
    /// Sorted by key. No chunk is empty.
    chunks: Arc<Vec<Arc<BTreeMap<K, V>>>>,
    len: usize,
}

impl<K, V> Default for SharedMap<K, V> {
    fn default() -> Self {
        Self {
            chunks: Arc::default(),
            len: 0,
        }
    }
}

impl<K: Ord + Clone, V: Clone> SharedMap<K, V> {
    pub const fn len(&self) -> usize {
        self.len
    }

    pub const fn is_empty(&self) -> bool {
        self.len == 0
    }

    pub fn get(&self, key: &K) -> Option<&V> {
        self.chunks.get(self.chunk_index(key))?.get(key)
    }

    /// All entries, in key order.
    pub fn iter(&self) -> impl Iterator<Item = (&K, &V)> {
        self.after(None)
    }

    /// The entries with a key above `after`, in key order.
    pub fn after<'a>(
        &'a self,
        after: Option<&K>,
    ) -> impl Iterator<Item = (&'a K, &'a V)> + use<'a, K, V> {
        let position = after.map_or(0, |key| self.chunk_index(key));
        let mut chunks = self.chunks.iter().skip(position);
        let from = after.map_or(Bound::Unbounded, Bound::Excluded);
        let first_chunk = chunks.next();
        let first_chunk = first_chunk.map(|chunk| chunk.range::<K, _>((from, Bound::Unbounded)));
        let rest = chunks.flat_map(|chunk| chunk.iter());
        first_chunk.into_iter().flatten().chain(rest)
    }

    /// Sets the value of a key, or removes the key for `None`. Returns the previous value.
    pub fn set(&mut self, key: &K, value: Option<V>) -> Option<V> {
        if value.is_none() {
            self.get(key)?;
        }
        let position = self.chunk_index(key);
        let chunks = Arc::make_mut(&mut self.chunks);
        if chunks.is_empty() {
            chunks.push(Arc::default());
        }

        let chunk = Arc::make_mut(chunks.get_mut(position)?);
        self.len -= chunk.len();
        let previous = match value {
            Some(value) => chunk.insert(key.clone(), value),
            None => chunk.remove(key),
        };
        self.len += chunk.len();

        if chunk.is_empty() {
            chunks.remove(position);
        } else if chunk.len() > CHUNK_MAX
            && let Some(middle_key) = chunk.keys().nth(CHUNK_MAX / 2).cloned()
        {
            let upper_half = chunk.split_off(&middle_key);
            chunks.insert(position + 1, Arc::new(upper_half));
        }
        previous
    }

    /// The keys that were added, changed or removed since an earlier snapshot. Skips the chunks that both maps share.
    pub fn changed_since(&self, previous: &Self) -> BTreeSet<K>
    where
        V: PartialEq,
    {
        let mut changed = BTreeSet::new();
        if Arc::ptr_eq(&self.chunks, &previous.chunks) {
            return changed;
        }

        for (map, other) in [(self, previous), (previous, self)] {
            let shared: BTreeSet<_> = other.chunks.iter().map(Arc::as_ptr).collect();
            let unshared = map.chunks.iter();
            let unshared = unshared.filter(|chunk| !shared.contains(&Arc::as_ptr(chunk)));
            let entries = unshared.flat_map(|chunk| chunk.iter());
            let changed_entries = entries.filter(|(key, value)| other.get(key) != Some(value));
            changed.extend(changed_entries.map(|(key, _)| key.clone()));
        }
        changed
    }

    /// The index of the chunk that holds a key, or would hold it.
    fn chunk_index(&self, key: &K) -> usize {
        let is_before = |chunk: &Arc<BTreeMap<K, V>>| chunk.keys().next() <= Some(key);
        self.chunks.partition_point(is_before).saturating_sub(1)
    }
}

impl<K: Ord + Clone, V: Clone> FromIterator<(K, V)> for SharedMap<K, V> {
    fn from_iter<I: IntoIterator<Item = (K, V)>>(entries: I) -> Self {
        let mut map = Self::default();
        for (key, value) in entries {
            map.set(&key, Some(value));
        }
        map
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(24))]

        #[test]
        fn it_behaves_like_a_btree_map_and_snapshots_never_change(
            writes in prop::collection::vec((0..400_u16, prop::option::weighted(0.7, 0..3_u8)), 0..900),
            snapshot_at in 0..900_usize,
        ) {
            let (mut map, mut model) = (SharedMap::default(), BTreeMap::new());
            let (mut snapshot, mut earlier) = (map.clone(), model.clone());
            for (at, (key, value)) in writes.into_iter().enumerate() {
                if at == snapshot_at {
                    (snapshot, earlier) = (map.clone(), model.clone());
                }
                let before = match value {
                    Some(value) => model.insert(key, value),
                    None => model.remove(&key),
                };
                prop_assert_eq!(map.set(&key, value), before);
            }
            prop_assert_eq!(map.len(), model.len());
            prop_assert!(map.iter().eq(&model) && snapshot.iter().eq(&earlier));
            prop_assert!(map.after(Some(&200)).eq(model.range(201..)));
            let changed = (0..400).filter(|key| model.get(key) != earlier.get(key));
            prop_assert_eq!(map.changed_since(&snapshot), changed.collect::<BTreeSet<_>>());
        }
    }
}
