//! What an end knows of an item: its members, who wrote each of them when, and which writes it has seen.

use std::{collections::BTreeMap, time::Duration};

use serde::{Deserialize, Serialize};

use super::End;
use crate::time::Timestamp;

/// Removed members of an item that are remembered, and the bytes of their names. Older ones fall behind the horizon.
const TOMBSTONES_MAX: usize = 128;
const TOMBSTONE_BYTES_MAX: usize = 16 << 10;
/// Below this member, writing the same value again is a write: somebody insists on it. A device that repeats itself is not.
const INSISTED: &str = "/desired";

/// The members of an item, by JSON pointer.
pub type Content = BTreeMap<String, Field>;

/// One member.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Field {
    /// Its value, as JSON.
    pub text: String,
    /// When it was written, if that is known.
    pub at: Option<Timestamp>,
}

/// A write. Stamps are ordered by time, and a write is dated after the one that it replaces, whatever the clock says.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) struct Stamp {
    pub(super) at: Timestamp,
    pub(super) end: End,
    pub(super) counter: u64,
}

/// The last write of each end that was seen.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct VersionVector {
    site: u64,
    cloud: u64,
}

impl VersionVector {
    pub(super) const fn has(self, stamp: Stamp) -> bool {
        stamp.counter
            <= match stamp.end {
                End::Site => self.site,
                End::Cloud => self.cloud,
            }
    }

    pub(super) fn has_all(self, other: Self) -> bool {
        self.join(other) == self
    }

    pub(super) fn join(self, other: Self) -> Self {
        Self {
            site: self.site.max(other.site),
            cloud: self.cloud.max(other.cloud),
        }
    }

    /// Counts a write. Counters follow the clock, so that an end which was restored gives none a second time.
    fn count(&mut self, end: End, now: Timestamp) -> u64 {
        let counter = match end {
            End::Site => &mut self.site,
            End::Cloud => &mut self.cloud,
        };
        *counter = counter.saturating_add(1).max(now.millis());
        *counter
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Member {
    /// `None`: it was removed.
    pub(super) value: Option<String>,
    pub(super) stamp: Stamp,
}

/// An item as one end has it. The default is one that never was. Its form is part of what is stored and sent.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Replica {
    pub(super) seen: VersionVector,
    /// The last write to any of it, or its deletion.
    pub(super) head: Option<Stamp>,
    pub(super) exists: bool,
    /// A member of this age or older that was seen and is not here was removed.
    pub(super) horizon: Timestamp,
    pub(super) members: BTreeMap<String, Member>,
}

/// The first moment after one.
fn after(at: Timestamp) -> Timestamp {
    at + Duration::from_millis(1)
}

impl Replica {
    /// Whether the item is there.
    pub const fn exists(&self) -> bool {
        self.exists
    }

    /// Whether this has seen the last write of another.
    pub fn has_seen(&self, other: &Self) -> bool {
        other.head.is_some_and(|head| self.seen.has(head))
    }

    /// Whether this is still there in spite of the other's deletion. One that was made anew after it has its horizon.
    pub fn has_outlived(&self, other: &Self) -> bool {
        self.exists && !other.exists && self.horizon < other.horizon
    }

    /// The members that are there; `None` if the item is not.
    pub fn content(&self) -> Option<Content> {
        let fields = self.members.iter().filter_map(|(path, member)| {
            let (text, at) = (member.value.clone()?, Some(member.stamp.at));
            Some((path.clone(), Field { text, at }))
        });
        self.exists.then(|| fields.collect())
    }

    /// About as many bytes as it has on its way.
    pub fn weight(&self) -> usize {
        let members = self.members.iter();
        let weights =
            members.map(|(path, one)| 28 + path.len() + one.value.as_ref().map_or(0, String::len));
        64 + weights.sum::<usize>()
    }

    /// Takes what differs from the item as this end holds it for writes of this end; whether there were any.
    pub fn observe(&mut self, content: Option<&Content>, end: End, now: Timestamp) -> bool {
        let Some(content) = content else {
            let existed = self.exists;
            if existed {
                self.delete(end, now);
            }
            return existed;
        };
        let writes = self.writes(content, now);
        if self.exists && writes.is_empty() {
            return false;
        }
        let counter = self.seen.count(end, now);
        let latest = writes.iter().map(|(.., at)| *at).max().unwrap_or(now);
        let at = self.head.map_or(latest, |head| latest.max(after(head.at)));
        (self.head, self.exists) = (Some(Stamp { at, end, counter }), true);
        for (path, value, at) in writes {
            let stamp = Stamp { at, end, counter };
            self.members.insert(path, Member { value, stamp });
        }
        self.prune();
        true
    }

    /// What makes these members of those that it has, each with its time.
    fn writes(
        &self,
        content: &Content,
        now: Timestamp,
    ) -> Vec<(String, Option<String>, Timestamp)> {
        let dated = |path: &str, at: Timestamp| {
            let replaced = self.members.get(path).map(|member| member.stamp.at);
            at.max(after(replaced.unwrap_or_default().max(self.horizon)))
        };
        let written = content.iter().filter_map(|(path, field)| {
            // Shadows know whole seconds.
            let at = field.at.filter(|at| at.seconds() != now.seconds());
            let is_known = self.members.get(path).is_some_and(|known| {
                let is_newer = |at: Timestamp| at.seconds() > known.stamp.at.seconds();
                let is_insisted = path.starts_with(INSISTED) && field.at.is_some_and(is_newer);
                known.value.as_ref() == Some(&field.text) && !is_insisted
            });
            let at = dated(path, at.unwrap_or(now));
            (!is_known).then(|| (path.clone(), Some(field.text.clone()), at))
        });
        let gone = self.members.iter();
        let gone = gone.filter(|(path, one)| one.value.is_some() && !content.contains_key(*path));
        let gone = gone.map(|(path, _)| (path.clone(), None, dated(path, now)));
        written.chain(gone).collect()
    }

    /// Nothing of what it held stays.
    pub(super) fn delete(&mut self, end: End, now: Timestamp) {
        let at = self.head.map_or(now, |head| now.max(after(head.at)));
        let counter = self.seen.count(end, now);
        (self.head, self.horizon) = (Some(Stamp { at, end, counter }), at);
        self.exists = false;
        self.members.clear();
    }

    /// Forgets the oldest tombstones if there are too many.
    pub(super) fn prune(&mut self) {
        let removed = self.members.iter().filter(|(_, one)| one.value.is_none());
        let mut removed: Vec<_> = removed.map(|(path, one)| (one.stamp, path)).collect();
        removed.sort_unstable_by(|one, other| other.cmp(one));
        let mut bytes = 0;
        let forgotten = removed
            .into_iter()
            .enumerate()
            .filter(|(newer, (_, path))| {
                bytes += path.len();
                *newer >= TOMBSTONES_MAX || bytes > TOMBSTONE_BYTES_MAX
            });
        let forgotten = forgotten.map(|(_, (stamp, path))| (stamp.at, path.clone()));
        for (at, path) in forgotten.collect::<Vec<_>>() {
            self.horizon = self.horizon.max(at);
            self.members.remove(&path);
        }
    }
}
