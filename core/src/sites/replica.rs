//! One side's replica of an item: its fields, the origin and time of each write, and a version
//! vector.

use std::{collections::BTreeMap, time::Duration};

use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::{SyncSide, record_content::LISTED};
use crate::time::Timestamp;

/// Limits on the number of field tombstones per item and the total size of their paths. Older
/// tombstones are pruned by advancing the horizon.
const TOMBSTONES_MAX: usize = 128;
const TOMBSTONE_BYTES_MAX: usize = 16 << 10;
/// Under this path, rewriting the same value counts as a write because it expresses intent. A
/// repeated device report does not.
const DESIRED_PREFIX: &str = "/desired";
/// The only field of a deleted item. Earlier releases ignore it.
const NEW_SITE: &str = "/site";

/// The fields of an item, by JSON pointer.
pub type Content = BTreeMap<String, Field>;

/// One field of an item.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Field {
    /// The value as JSON.
    pub text: String,
    /// Time of the write, if known.
    pub at: Option<Timestamp>,
}

/// Identifies a write. Ordered by time. A write is always stamped later than the one it replaces,
/// regardless of the clock.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) struct Stamp {
    pub(super) at: Timestamp,
    #[serde(rename = "end")]
    pub(super) side: SyncSide,
    pub(super) counter: u64,
}

/// The counter of the last write seen from each side.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct VersionVector {
    site: u64,
    cloud: u64,
}

impl VersionVector {
    pub(super) const fn contains(self, stamp: Stamp) -> bool {
        stamp.counter
            <= match stamp.side {
                SyncSide::Site => self.site,
                SyncSide::Cloud => self.cloud,
            }
    }

    pub(super) fn dominates(self, other: Self) -> bool {
        self.join(other) == self
    }

    pub(super) fn join(self, other: Self) -> Self {
        Self {
            site: self.site.max(other.site),
            cloud: self.cloud.max(other.cloud),
        }
    }

    /// Allocates the counter for a write. Counters track the clock, so a restored side does not
    /// reuse one.
    fn increment(&mut self, side: SyncSide, now: Timestamp) -> u64 {
        let counter = match side {
            SyncSide::Site => &mut self.site,
            SyncSide::Cloud => &mut self.cloud,
        };
        *counter = counter.saturating_add(1).max(now.millis());
        *counter
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct StampedValue {
    /// `None` is a tombstone.
    pub(super) value: Option<String>,
    pub(super) stamp: Stamp,
}

/// One side's copy of an item. The default is an item that never existed. Its layout is part of the
/// storage and wire formats.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Replica {
    #[serde(rename = "seen")]
    pub(super) version_vector: VersionVector,
    /// The last write to any field, or the item's deletion.
    #[serde(rename = "head")]
    pub(super) last_write: Option<Stamp>,
    pub(super) exists: bool,
    /// A missing field whose write was seen and is not newer than this was removed.
    #[serde(rename = "horizon")]
    pub(super) tombstone_horizon: Timestamp,
    #[serde(rename = "members")]
    pub(super) fields: BTreeMap<String, StampedValue>,
}

fn next_millisecond(at: Timestamp) -> Timestamp {
    at + Duration::from_millis(1)
}

impl Replica {
    pub const fn exists(&self) -> bool {
        self.exists
    }

    /// Whether this replica has seen the last write of `other`.
    pub fn has_seen(&self, other: &Self) -> bool {
        other
            .last_write
            .is_some_and(|last_write| self.version_vector.contains(last_write))
    }

    /// Whether this replica survived the deletion in `other`. False for an item recreated after the
    /// deletion, which inherits its horizon.
    pub fn survived_deletion(&self, other: &Self) -> bool {
        self.exists && !other.exists && self.tombstone_horizon < other.tombstone_horizon
    }

    /// Whether a device record may have been deleted at or after `at`, even if it exists again.
    pub fn may_be_deleted_since(&self, at: Timestamp) -> bool {
        // Pruning also advances the horizon, but only a recreation rewrites the registration.
        let registration = self.fields.get(LISTED);
        self.tombstone_horizon >= at && registration.is_none_or(|field| field.stamp.at >= at)
    }

    /// Whether the item may have been deleted since it was in the state `earlier`.
    pub fn may_be_deleted_after(&self, earlier: &Self) -> bool {
        self.tombstone_horizon > earlier.tombstone_horizon
    }

    /// Whether the item was deleted and created again since it was in the state `earlier`.
    pub fn is_recreation_of(&self, earlier: &Self) -> bool {
        // Pruning also advances the horizon, but it keeps the newer tombstones.
        let mut fields = self.fields.values();
        self.exists
            && self.may_be_deleted_after(earlier)
            && !fields.any(|field| earlier.version_vector.contains(field.stamp))
    }

    /// Marks a deletion as part of a move, to this site if it is not empty. Does nothing if the item exists.
    pub fn set_new_site(&mut self, site: &str) {
        if let Some(stamp) = self.last_write.filter(|_| !self.exists) {
            let value = Some(Value::from(site).to_string());
            self.fields
                .insert(NEW_SITE.to_owned(), StampedValue { value, stamp });
        }
    }

    /// Returns what [`Self::set_new_site`] has added.
    pub fn new_site(&self) -> Option<String> {
        let marker = self.fields.get(NEW_SITE).filter(|_| !self.exists)?;
        serde_json::from_str(marker.value.as_ref()?).ok()
    }

    /// Removes the marker of a move, and returns whether there was one. Only sites store it.
    pub fn take_move_marker(&mut self) -> bool {
        !self.exists && self.fields.remove(NEW_SITE).is_some()
    }

    /// The live fields, or `None` if the item does not exist.
    pub fn content(&self) -> Option<Content> {
        let fields = self.fields.iter().filter_map(|(path, stamped)| {
            let text = stamped.value.clone()?;
            let at = Some(stamped.stamp.at);
            Some((path.clone(), Field { text, at }))
        });
        self.exists.then(|| fields.collect())
    }

    /// Approximate serialized size in bytes.
    pub fn estimated_size(&self) -> usize {
        let fields = self.fields.iter();
        let sizes = fields
            .map(|(path, field)| 28 + path.len() + field.value.as_ref().map_or(0, String::len));
        64 + sizes.sum::<usize>()
    }

    /// Records the differences between `content` and the replica as local writes. Returns whether
    /// there were any.
    pub fn observe(&mut self, content: Option<&Content>, side: SyncSide, now: Timestamp) -> bool {
        let Some(content) = content else {
            let existed = self.exists;
            if existed {
                self.delete(side, now);
            }
            return existed;
        };

        let writes = self.diff(content, now);
        if self.exists && writes.is_empty() {
            return false;
        }

        let counter = self.version_vector.increment(side, now);
        let latest_write_at = writes.iter().map(|(.., at)| *at).max().unwrap_or(now);
        let at = self.last_write.map_or(latest_write_at, |last_write| {
            latest_write_at.max(next_millisecond(last_write.at))
        });
        self.last_write = Some(Stamp { at, side, counter });
        self.exists = true;

        for (path, value, at) in writes {
            let stamp = Stamp { at, side, counter };
            self.fields.insert(path, StampedValue { value, stamp });
        }
        self.prune();
        true
    }

    /// Writes the current values again, so that they win against earlier writes of the other side.
    pub fn rewrite(&mut self, side: SyncSide, now: Timestamp) {
        let fields = self.fields.iter_mut().filter_map(|(path, stamped)| {
            let text = stamped.value.take()?;
            Some((path.clone(), Field { text, at: None }))
        });
        let content: Content = fields.collect();
        if self.exists {
            self.observe(Some(&content), side, now);
        }
    }

    /// The timestamped writes that turn the replica's fields into `content`.
    fn diff(&self, content: &Content, now: Timestamp) -> Vec<(String, Option<String>, Timestamp)> {
        let write_time = |path: &str, at: Timestamp| {
            let previous_write_at = self.fields.get(path).map(|existing| existing.stamp.at);
            at.max(next_millisecond(
                previous_write_at
                    .unwrap_or_default()
                    .max(self.tombstone_horizon),
            ))
        };

        let writes = content.iter().filter_map(|(path, field)| {
            // Shadow timestamps have a resolution of one second.
            let at = field.at.filter(|at| at.seconds() != now.seconds());
            let is_unchanged = self.fields.get(path).is_some_and(|existing| {
                let is_newer = |at: Timestamp| at.seconds() > existing.stamp.at.seconds();
                let is_rewritten =
                    path.starts_with(DESIRED_PREFIX) && field.at.is_some_and(is_newer);
                existing.value.as_ref() == Some(&field.text) && !is_rewritten
            });
            let at = write_time(path, at.unwrap_or(now));
            (!is_unchanged).then(|| (path.clone(), Some(field.text.clone()), at))
        });

        let removals = self.fields.iter();
        let removals =
            removals.filter(|(path, field)| field.value.is_some() && !content.contains_key(*path));
        let removals = removals.map(|(path, _)| (path.clone(), None, write_time(path, now)));
        writes.chain(removals).collect()
    }

    /// Marks the item as deleted and drops all fields.
    pub(super) fn delete(&mut self, side: SyncSide, now: Timestamp) {
        let at = self
            .last_write
            .map_or(now, |last_write| now.max(next_millisecond(last_write.at)));
        let counter = self.version_vector.increment(side, now);
        self.last_write = Some(Stamp { at, side, counter });
        self.tombstone_horizon = at;
        self.exists = false;
        self.fields.clear();
    }

    /// Drops the oldest tombstones that exceed the limits.
    pub(super) fn prune(&mut self) {
        let tombstones = self
            .fields
            .iter()
            .filter(|(_, entry)| entry.value.is_none());
        let mut tombstones: Vec<_> = tombstones
            .map(|(path, entry)| (entry.stamp, path))
            .collect();
        tombstones.sort_unstable_by(|entry, other| other.cmp(entry));

        let mut path_bytes = 0;
        let excess = tombstones
            .into_iter()
            .enumerate()
            .filter(|(rank, (_, path))| {
                path_bytes += path.len();
                *rank >= TOMBSTONES_MAX || path_bytes > TOMBSTONE_BYTES_MAX
            });
        let excess = excess.map(|(_, (stamp, path))| (stamp.at, path.clone()));

        for (at, path) in excess.collect::<Vec<_>>() {
            self.tombstone_horizon = self.tombstone_horizon.max(at);
            self.fields.remove(&path);
        }
    }
}
