//! Index of retained topics, searched by subscription filter.

#[cfg(test)]
mod tests;

use std::{collections::BTreeMap, ops::Bound};

use super::filter::{Filter, matches};

/// A map from topic names to values that can be searched by filter.
///
/// Topics are stored in one ordered map. When a topic mismatches at some level, a scan seeks to the
/// first key that could match. Each seek is O(log topics), so a scan costs about as much as a trie
/// traversal, but each topic is stored once and a scan can resume from any topic.
#[derive(Clone, Debug, Default)]
pub struct RetainedIndex<V> {
    topics: BTreeMap<Box<str>, V>,
}

/// Work limits for one call of [`RetainedIndex::scan`]. A scan that reaches either limit can be
/// resumed.
#[derive(Clone, Copy, Debug)]
pub struct ScanLimit {
    /// Maximum number of matches.
    pub max_matches: usize,
    /// Maximum number of topics examined. `+/+/x` may examine many without a match.
    pub max_steps: usize,
}

/// The position at which a scan continues.
enum SeekTarget {
    /// At the next topic.
    Next,
    /// At the computed key.
    Key,
    /// No later topic can match.
    End,
}

impl<V> RetainedIndex<V> {
    pub const fn new() -> Self {
        Self {
            topics: BTreeMap::new(),
        }
    }

    pub fn len(&self) -> usize {
        self.topics.len()
    }

    pub fn is_empty(&self) -> bool {
        self.topics.is_empty()
    }

    /// Inserts a topic and returns its previous value.
    pub fn insert(&mut self, topic: &str, value: V) -> Option<V> {
        if let Some(existing) = self.topics.get_mut(topic) {
            return Some(std::mem::replace(existing, value));
        }
        self.topics.insert(Box::from(topic), value)
    }

    pub fn remove(&mut self, topic: &str) -> Option<V> {
        self.topics.remove(topic)
    }

    /// Returns the topics after `after`, in byte order.
    pub fn topics_after(&self, after: &str) -> impl Iterator<Item = &str> {
        let range = (Bound::Excluded(after), Bound::Unbounded);
        self.topics
            .range::<str, _>(range)
            .map(|(topic, _)| &**topic)
    }

    pub fn get(&self, topic: &str) -> Option<&V> {
        self.topics.get(topic)
    }

    pub fn get_mut(&mut self, topic: &str) -> Option<&mut V> {
        self.topics.get_mut(topic)
    }

    /// Visits the topics after `after` that match the filter's pattern, in byte order. The caller
    /// decides whether shared subscriptions receive retained messages.
    ///
    /// If a limit was reached, returns the cursor to pass as `after`, which need not match the
    /// filter. Returns `None` when the scan is complete. A limit of zero is treated as one to
    /// guarantee progress.
    pub fn scan<'a>(
        &'a self,
        filter: &Filter,
        after: Option<&str>,
        limit: ScanLimit,
        mut visit: impl FnMut(&'a str, &'a V),
    ) -> Option<&'a str> {
        let pattern = filter.pattern();
        if !filter.has_wildcards() {
            if after.is_none_or(|after| after < pattern)
                && let Some((topic, value)) = self.topics.get_key_value(pattern)
            {
                visit(topic, value);
            }
            return None;
        }

        let literal_prefix = literal_start(pattern);
        let from = match after {
            Some(after) if after >= literal_prefix => Bound::Excluded(after),
            Some(_) | None => Bound::Included(literal_prefix),
        };
        let mut topics = self.topics.range::<str, _>((from, Bound::Unbounded));
        let mut next = topics.next();

        // Reused for all seeks.
        let mut seek_key = String::new();
        let mut match_count = 0;
        let mut steps = 0;
        let mut last_topic = None;
        while let Some((topic, value)) = next {
            if last_topic.is_some()
                && (match_count >= limit.max_matches || steps >= limit.max_steps)
            {
                return last_topic;
            }

            if matches(pattern, topic) {
                match_count += 1;
                visit(topic, value);
            }
            steps += 1;
            last_topic = Some(&**topic);

            let seek = next_seek(pattern, topic, &mut seek_key);
            if matches!(seek, SeekTarget::End) {
                return None;
            }
            next = topics.next();
            // Checking the next entry is cheaper than a new range search and is often sufficient.
            if matches!(seek, SeekTarget::Key) && next.is_some_and(|(topic, _)| **topic < *seek_key)
            {
                let from = (Bound::Included(&*seek_key), Bound::Unbounded);
                topics = self.topics.range::<str, _>(from);
                next = topics.next();
            }
        }
        None
    }
}

/// The lower bound of the topics that can match.
fn literal_start(pattern: &str) -> &str {
    let (start, wildcard) = pattern.split_at(pattern.find(['+', '#']).unwrap_or(pattern.len()));
    // `a/#` also matches `a`
    if wildcard == "#" {
        start.strip_suffix('/').unwrap_or(start)
    } else {
        start
    }
}

/// The character after `/`. `a0` is the smallest string greater than every topic under `a/`.
const AFTER_SLASH: char = '0';

/// The character after `$`.
const AFTER_DOLLAR: &str = "%";

/// Determines where to continue after `topic`, writing any seek target to `seek_key`. No skipped topic
/// can match: strings that sort between two strings with a common prefix share that prefix, and the
/// chosen prefix rules out a match.
fn next_seek(pattern: &str, topic: &str, seek_key: &mut String) -> SeekTarget {
    seek_key.clear();
    if topic.starts_with('$') && pattern.starts_with(['+', '#']) {
        seek_key.push_str(AFTER_DOLLAR);
        return SeekTarget::Key;
    }

    // Byte offset of the current level.
    let mut offset = 0;
    let mut levels = topic.split('/');
    for expected in pattern.split('/') {
        let level = match (expected, levels.next()) {
            ("#", _) | (_, None) => {
                return SeekTarget::Next;
            },
            (_, Some(level)) => level,
        };
        if expected != "+" && expected != level {
            return seek_to_level(topic, offset, expected, seek_key);
        }
        offset += level.len() + 1;
    }

    if offset > topic.len() {
        return SeekTarget::Next;
    }
    seek_past_prefix(topic, offset, seek_key)
}

/// Handles a mismatch with `level` at the level that starts at byte `offset`.
fn seek_to_level(topic: &str, offset: usize, level: &str, seek_key: &mut String) -> SeekTarget {
    seek_key.push_str(topic.get(..offset).unwrap_or_default());
    seek_key.push_str(level);
    if seek_key.as_str() > topic {
        return SeekTarget::Key;
    }

    // `x-y` sorts between `x` and `x/z`.
    seek_key.push('/');
    if seek_key.as_str() > topic {
        return SeekTarget::Key;
    }

    seek_key.clear();
    seek_past_prefix(topic, offset, seek_key)
}

/// Skips the remaining topics that share the first `offset` bytes of `topic`. That prefix ends with
/// a slash.
fn seek_past_prefix(topic: &str, offset: usize, seek_key: &mut String) -> SeekTarget {
    let Some(end) = offset.checked_sub(1) else {
        return SeekTarget::End;
    };
    seek_key.push_str(topic.get(..end).unwrap_or_default());
    seek_key.push(AFTER_SLASH);
    SeekTarget::Key
}
