//! A node's subscription index, which finds the subscribers that match a topic.
//!
//! This is a path-compressed trie over topic levels. An unbranched run of literal levels is stored
//! in one node's *tail*, so a subscription to one long topic takes two small nodes, and a lookup
//! takes one step where a plain trie takes five.
//!
//! # Cost
//! A lookup does not allocate. It visits only nodes whose path matches a prefix of the topic,
//! following at most one literal child, `+` and `#` from each. This costs O(levels × matching
//! branches). The size of the trie affects only the O(log siblings) child search. Filters made of
//! `+` can make every node on a path match. The cost is then bounded by the nodes those filters
//! created, levels × filters. The limits on levels ([`LEVELS_MAX`](super::LEVELS_MAX)) and filters
//! per session bound one client's contribution.

#[cfg(test)]
mod tests;

use super::{
    children::{Children, Position},
    filter::Filter,
    group::Group,
    levels::{common_prefix_len, literal_run, split_level, strip_separator},
    subscribers::{Entries, Match, RemovedCounts, Subscribers, remove_from, retain_in},
};

/// Subscriptions by filter. `K` identifies a subscriber and `V` holds its subscription options.
#[derive(Clone, Debug)]
pub struct Trie<K, V> {
    root: Node<K, V>,
    filter_count: usize,
    subscriber_count: usize,
}

/// The path at which [`Trie::sweep`] continues, with the root last. `None` is the `+` child.
#[derive(Debug, Default)]
pub struct SweepCursor(Vec<Option<Position>>);

#[derive(Clone, Debug)]
struct Node<K, V> {
    /// The literal levels after this node's key in its parent. Empty, or with a leading slash as in
    /// `/b/c`.
    tail: Box<str>,
    /// Literal children by their first level, which is never `+` or `#`.
    children: Children<Node<K, V>>,
    wildcard_child: Option<Box<Node<K, V>>>,
    /// Subscribers of the filter that ends here.
    exact: Entries<K, V>,
    /// Subscribers of that filter followed by `/#`.
    multi_level: Entries<K, V>,
}

impl<K: Ord, V> Default for Trie<K, V> {
    fn default() -> Self {
        Self {
            root: Node::new(Box::default()),
            filter_count: 0,
            subscriber_count: 0,
        }
    }
}

impl<K: Ord, V> Trie<K, V> {
    pub fn new() -> Self {
        Self::default()
    }

    /// The number of distinct filters with subscribers. Each shared group counts as one.
    pub const fn filters(&self) -> usize {
        self.filter_count
    }

    /// The number of subscriptions.
    pub const fn subscribers(&self) -> usize {
        self.subscriber_count
    }

    pub const fn is_empty(&self) -> bool {
        self.subscriber_count == 0
    }

    /// Adds a subscription or replaces the subscriber's earlier one to the same filter, which is returned.
    pub fn insert(&mut self, filter: &Filter, key: K, value: V) -> Option<V> {
        let subscribers = self
            .root
            .entries_or_new(Some(filter.pattern()))
            .get_or_insert_with(Box::default);
        let (old, is_first) = subscribers.insert(filter.group(), key, value);
        self.filter_count += usize::from(is_first);
        self.subscriber_count += usize::from(old.is_none());
        old
    }

    /// Removes a subscription and prunes unused nodes.
    pub fn remove(&mut self, filter: &Filter, key: &K) -> Option<V> {
        let (value, is_last) = self
            .root
            .remove(Some(filter.pattern()), filter.group(), key)?;
        self.filter_count = self.filter_count.saturating_sub(usize::from(is_last));
        self.subscriber_count = self.subscriber_count.saturating_sub(1);
        Some(value)
    }

    /// Removes the subscriptions for which `should_keep` returns `false` from the next `budget` nodes.
    /// Returns `true` at the end of a pass. A pass can skip nodes that move while it runs, so
    /// repeat it until nothing is left to remove.
    pub fn sweep(
        &mut self,
        cursor: &mut SweepCursor,
        mut budget: usize,
        mut should_keep: impl FnMut(&K, &mut V) -> bool,
    ) -> bool {
        let mut removed = RemovedCounts::default();
        let is_finished = self
            .root
            .sweep(cursor, &mut budget, &mut should_keep, &mut removed);
        self.filter_count -= removed.filters;
        self.subscriber_count -= removed.subscribers;
        is_finished
    }

    /// The subscription of `key` to exactly this filter.
    pub fn get(&self, filter: &Filter, key: &K) -> Option<&V> {
        let subscribers = self.root.entries(Some(filter.pattern()))?;
        subscribers.get(filter.group(), key)
    }

    /// The shared group of exactly this filter.
    pub fn group(&self, filter: &Filter) -> Option<&Group<K, V>> {
        let subscribers = self.root.entries(Some(filter.pattern()))?;
        subscribers.group(filter.group()?)
    }

    /// Mutable version of [`Trie::get`].
    pub fn get_mut(&mut self, filter: &Filter, key: &K) -> Option<&mut V> {
        let subscribers = self.root.entries_mut(Some(filter.pattern()))?;
        subscribers.get_mut(filter.group(), key)
    }

    /// Visits every subscription that matches a topic name, once each: a subscriber with overlapping filters is
    /// visited for each of them.
    pub fn for_each_match<'a>(&'a self, topic: &str, mut visit: impl FnMut(Match<'a, K, V>)) {
        if topic.starts_with('$') {
            self.root.walk_literal(topic, &mut visit); // MQTT-4.7.2-1
        } else {
            self.root.walk(Some(topic), &mut visit);
        }
    }
}

impl<K: Ord, V> Node<K, V> {
    fn new(tail: Box<str>) -> Self {
        Self {
            tail,
            children: Children::default(),
            wildcard_child: None,
            exact: None,
            multi_level: None,
        }
    }

    fn is_unused(&self) -> bool {
        self.is_bare() && self.children.is_empty()
    }

    /// Whether the node has no subscribers and no `+` child.
    fn is_bare(&self) -> bool {
        self.exact.is_none() && self.multi_level.is_none() && self.wildcard_child.is_none()
    }

    /// Returns the subscribers of a filter, creating nodes as needed. `rest` is the remainder of
    /// the filter after this node, or `None` if it ends here.
    fn entries_or_new(&mut self, rest: Option<&str>) -> &mut Entries<K, V> {
        let Some(rest) = rest else {
            return &mut self.exact;
        };

        let (level, after) = split_level(rest);
        match level {
            "#" => &mut self.multi_level,
            "+" => self
                .wildcard_child
                .get_or_insert_with(|| Box::new(Self::new(Box::default())))
                .entries_or_new(strip_separator(after)),
            _ => {
                let tail = literal_run(after);
                let child = self
                    .children
                    .get_or_insert_with(level, || Self::new(Box::from(tail)));
                let common_len = common_prefix_len(&child.tail, tail);
                child.split(common_len);
                child.entries_or_new(after.get(common_len..).and_then(strip_separator))
            },
        }
    }

    /// Truncates the tail to `offset` bytes and moves the remainder into a child. `offset` must be
    /// a level boundary.
    fn split(&mut self, offset: usize) {
        let Some((tail, rest)) = self.tail.split_at_checked(offset) else {
            return;
        };
        let Some(rest) = strip_separator(rest) else {
            return;
        };

        let (level, child_tail) = split_level(rest);
        let tail = Box::from(tail);
        let level = Box::from(level);
        let child_tail = Box::from(child_tail);
        let child = std::mem::replace(self, Self::new(tail));
        self.children = Children::with_child(
            level,
            Self {
                tail: child_tail,
                ..child
            },
        );
    }

    fn entries(&self, rest: Option<&str>) -> Option<&Subscribers<K, V>> {
        let Some(rest) = rest else {
            return self.exact.as_deref();
        };

        let (level, after) = split_level(rest);
        match level {
            "#" => self.multi_level.as_deref(),
            "+" => self
                .wildcard_child
                .as_ref()?
                .entries(strip_separator(after)),
            _ => {
                let child = self.children.get(level)?;
                child.entries(child.strip_tail(after)?)
            },
        }
    }

    fn entries_mut(&mut self, rest: Option<&str>) -> Option<&mut Subscribers<K, V>> {
        let Some(rest) = rest else {
            return self.exact.as_deref_mut();
        };

        let (level, after) = split_level(rest);
        match level {
            "#" => self.multi_level.as_deref_mut(),
            "+" => self
                .wildcard_child
                .as_mut()?
                .entries_mut(strip_separator(after)),
            _ => {
                let child = self.children.get_mut(level)?;
                let rest = child.strip_tail(after)?;
                child.entries_mut(rest)
            },
        }
    }

    /// The value removed, and whether it was the last of its filter and group.
    fn remove(&mut self, rest: Option<&str>, group: Option<&str>, key: &K) -> Option<(V, bool)> {
        let Some(rest) = rest else {
            return remove_from(&mut self.exact, group, key);
        };

        let (level, after) = split_level(rest);
        match level {
            "#" => remove_from(&mut self.multi_level, group, key),
            "+" => {
                let wildcard_child = self.wildcard_child.as_mut()?;
                let removed = wildcard_child.remove(strip_separator(after), group, key)?;
                if wildcard_child.is_unused() {
                    self.wildcard_child = None;
                }
                Some(removed)
            },
            _ => {
                let child = self.children.get_mut(level)?;
                let rest = child.strip_tail(after)?;
                let removed = child.remove(rest, group, key)?;
                if child.is_unused() {
                    self.children.remove(level);
                } else {
                    child.merge_only_child();
                }
                Some(removed)
            },
        }
    }

    /// Removes subscriptions and prunes unused nodes. Returns `false` if the budget is used up.
    fn sweep(
        &mut self,
        cursor: &mut SweepCursor,
        budget: &mut usize,
        should_keep: &mut impl FnMut(&K, &mut V) -> bool,
        removed: &mut RemovedCounts,
    ) -> bool {
        let resume_position = cursor.0.pop();
        if resume_position.is_none() {
            if *budget == 0 {
                return false;
            }
            *budget -= 1;
            retain_in(&mut self.exact, should_keep, removed);
            retain_in(&mut self.multi_level, should_keep, removed);
        }

        let resume_position = resume_position.flatten();
        if resume_position.is_none()
            && let Some(wildcard_child) = &mut self.wildcard_child
        {
            if !wildcard_child.sweep(cursor, budget, should_keep, removed) {
                cursor.0.push(None);
                return false;
            }
            if wildcard_child.is_unused() {
                self.wildcard_child = None;
            }
        }

        let mut next_position = resume_position.unwrap_or_default();
        while let Some((position, level, child)) = self.children.seek(next_position) {
            if !child.sweep(cursor, budget, should_keep, removed) {
                cursor.0.push(Some(position));
                return false;
            }

            next_position = position;
            if child.is_unused() {
                let level = level.to_owned();
                self.children.remove(&level);
            } else {
                child.merge_only_child();
                next_position.1 += 1;
            }
        }

        cursor.0.clear();
        true
    }

    /// Merges an otherwise empty node with its only child, undoing a split.
    fn merge_only_child(&mut self) {
        if !self.is_bare() {
            return;
        }
        let Some((level, child)) = self.children.take_only() else {
            return;
        };
        let tail = [&*self.tail, "/", &*level, &*child.tail]
            .concat()
            .into_boxed_str();
        *self = Self { tail, ..child };
    }

    /// `rest` is the remainder of the topic after this node, or `None` if it ends here.
    fn walk<'a>(&'a self, rest: Option<&str>, visit: &mut impl FnMut(Match<'a, K, V>)) {
        if let Some(multi_level) = &self.multi_level {
            multi_level.visit(visit); // also matches if the topic ends here: `a/#` matches `a`
        }
        let Some(rest) = rest else {
            if let Some(exact) = &self.exact {
                exact.visit(visit);
            }
            return;
        };

        self.walk_literal(rest, visit);
        if let Some(wildcard_child) = &self.wildcard_child {
            wildcard_child.walk(strip_separator(split_level(rest).1), visit);
        }
    }

    fn walk_literal<'a>(&'a self, rest: &str, visit: &mut impl FnMut(Match<'a, K, V>)) {
        let (level, after) = split_level(rest);
        let Some(child) = self.children.get(level) else {
            return;
        };
        if let Some(rest) = child.strip_tail(after) {
            child.walk(rest, visit);
        }
    }

    #[expect(
        clippy::option_option,
        reason = "the outer Option is whether the tail matches, the inner whether levels remain"
    )]
    /// Returns the remainder after this node's tail, or `None` if the tail does not match.
    fn strip_tail<'t>(&self, after: &'t str) -> Option<Option<&'t str>> {
        let rest = after.strip_prefix(&*self.tail)?;
        if rest.is_empty() {
            Some(None)
        } else {
            rest.strip_prefix('/').map(Some)
        }
    }
}
