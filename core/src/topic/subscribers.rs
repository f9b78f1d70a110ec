//! The direct subscribers and shared groups of one filter.

use super::{
    group::Group,
    small_map::{SmallMap, insert_exact},
};

/// A subscription that matches a topic.
#[derive(Debug)]
pub enum Match<'a, K, V> {
    /// A non-shared subscription.
    Direct(&'a K, &'a V),
    /// A shared group: one member gets the message, see [`Group::pick`].
    Shared(&'a Group<K, V>),
}

/// Boxed because most nodes have no subscribers.
pub(super) type Entries<K, V> = Option<Box<Subscribers<K, V>>>;

#[derive(Clone, Debug)]
pub(super) struct Subscribers<K, V> {
    direct: SmallMap<K, V>,
    /// Sorted by name.
    groups: Vec<Group<K, V>>,
}

impl<K: Ord, V> Default for Subscribers<K, V> {
    fn default() -> Self {
        Self {
            direct: SmallMap::default(),
            groups: Vec::new(),
        }
    }
}

impl<K: Ord, V> Subscribers<K, V> {
    pub(super) fn visit<'a>(&'a self, visit: &mut impl FnMut(Match<'a, K, V>)) {
        self.direct
            .for_each(|key, value| visit(Match::Direct(key, value)));
        self.groups
            .iter()
            .for_each(|group| visit(Match::Shared(group)));
    }

    pub(super) fn get(&self, group: Option<&str>, key: &K) -> Option<&V> {
        match group {
            None => self.direct.get(key),
            Some(name) => self.groups.get(self.group_index(name).ok()?)?.get(key),
        }
    }

    pub(super) fn group(&self, name: &str) -> Option<&Group<K, V>> {
        self.groups.get(self.group_index(name).ok()?)
    }

    pub(super) fn get_mut(&mut self, group: Option<&str>, key: &K) -> Option<&mut V> {
        match group {
            None => self.direct.get_mut(key),
            Some(name) => {
                let index = self.group_index(name).ok()?;
                self.groups.get_mut(index)?.get_mut(key)
            },
        }
    }

    /// The value replaced, and whether this is the first subscriber of the filter and group.
    pub(super) fn insert(&mut self, group: Option<&str>, key: K, value: V) -> (Option<V>, bool) {
        let Some(name) = group else {
            let is_first = self.direct.is_empty();
            return (self.direct.insert(key, value), is_first);
        };

        let index = self.group_index(name);
        if let Err(index) = index {
            insert_exact(&mut self.groups, index, Group::new(name));
        }
        let old = self
            .groups
            .get_mut(index.unwrap_or_else(|index| index))
            .and_then(|group| group.insert(key, value));
        (old, index.is_err())
    }

    /// The value removed, and whether it was the last of the filter and group.
    fn remove(&mut self, group: Option<&str>, key: &K) -> Option<(V, bool)> {
        let Some(name) = group else {
            let value = self.direct.remove(key)?;
            return Some((value, self.direct.is_empty()));
        };

        let index = self.group_index(name).ok()?;
        let group = self.groups.get_mut(index)?;
        let value = group.remove(key)?;
        let is_last = group.is_empty();
        if is_last {
            self.groups.remove(index);
        }
        Some((value, is_last))
    }

    fn group_index(&self, name: &str) -> Result<usize, usize> {
        self.groups.binary_search_by(|group| group.name().cmp(name))
    }
}

/// Returns the removed value and whether it was the last of its filter and group. Frees `entries`
/// if it becomes empty.
pub(super) fn remove_from<K: Ord, V>(
    entries: &mut Entries<K, V>,
    group: Option<&str>,
    key: &K,
) -> Option<(V, bool)> {
    let subscribers = entries.as_mut()?;
    let removed = subscribers.remove(group, key)?;
    if subscribers.direct.is_empty() && subscribers.groups.is_empty() {
        *entries = None;
    }
    Some(removed)
}

/// Counts of the filters and subscribers that a sweep has removed.
#[derive(Debug, Default)]
pub(super) struct RemovedCounts {
    pub(super) filters: usize,
    pub(super) subscribers: usize,
}

/// Keeps only the subscriptions for which `should_keep` returns `true`. Frees `entries` if it becomes
/// empty.
pub(super) fn retain_in<K: Ord, V>(
    entries: &mut Entries<K, V>,
    should_keep: &mut impl FnMut(&K, &mut V) -> bool,
    removed: &mut RemovedCounts,
) {
    let Some(subscribers) = entries else { return };
    let count_filters =
        |entry: &Subscribers<K, V>| entry.groups.len() + usize::from(!entry.direct.is_empty());
    let filters_before = count_filters(subscribers);

    let mut should_keep = |key: &K, value: &mut V| {
        let is_kept = should_keep(key, value);
        removed.subscribers += usize::from(!is_kept);
        is_kept
    };
    subscribers.direct.retain(&mut should_keep);
    for group in &mut subscribers.groups {
        group.retain(&mut should_keep);
    }
    subscribers.groups.retain(|group| !group.is_empty());

    removed.filters += filters_before - count_filters(subscribers);
    if count_filters(subscribers) == 0 {
        *entries = None;
    }
}
