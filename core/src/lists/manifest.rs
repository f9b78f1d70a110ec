//! What a list consists of, and what changed since a version.

use std::{collections::BTreeMap, ops::Bound};

use serde::{Deserialize, Serialize};
use thiserror::Error;

use super::{ENTRIES_MAX, is_for};
use crate::time::Timestamp;

/// The counters of a list.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Head {
    /// Of its last change.
    pub version: u64,
    /// Who has an older version may have missed removals that are forgotten.
    pub horizon: u64,
    /// Versions that were left out because the cluster was restored.
    pub skipped: u64,
}

impl Head {
    /// In a cluster that has left out so many versions in all. Devices may hold what the backup lacks, so all begin anew.
    #[must_use]
    pub fn restored(self, skipped: u64) -> Self {
        if skipped <= self.skipped {
            return self;
        }
        let version = self.version.saturating_add(skipped - self.skipped);
        Self {
            version,
            horizon: version,
            skipped,
        }
    }
}

/// What has to be known of an entry without reading it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Content {
    /// It is only for devices that ask for this model, or for none.
    pub model: Option<String>,
    /// SHA-256 of what the checksum covers.
    pub digest: [u8; 32],
}

/// The last change of an entry.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Revision {
    /// Of the list.
    pub version: u64,
    /// When.
    pub at: Timestamp,
    /// `None` makes it a tombstone.
    pub content: Option<Content>,
}

impl Revision {
    /// Its content, if that is for devices with this model.
    pub fn content_for(&self, model: Option<&str>) -> Option<&Content> {
        self.content
            .as_ref()
            .filter(|content| is_for(content.model.as_deref(), model))
    }
}

/// What a device has to do.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Diff {
    /// The version that it has then.
    pub version: u64,
    /// It drops all that it has first.
    pub is_full: bool,
    /// Ids of the entries to take, oldest change first.
    pub additions: Vec<String>,
    /// Ids of those to drop.
    pub removals: Vec<String>,
}

/// A change that is decided, to be stored and then adopted.
#[derive(Debug, Default)]
pub struct Edit {
    /// The counters after it.
    pub head: Head,
    /// The entries that change.
    pub revisions: Vec<(String, Revision)>,
    /// Tombstones that go.
    pub forgotten: Vec<String>,
}

/// A change would make a list too long.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
#[error("a list can have at most {ENTRIES_MAX} entries")]
pub struct ListFull;

/// The entries and tombstones of a list.
#[derive(Debug, Default)]
pub struct Manifest {
    head: Head,
    by_id: BTreeMap<String, Revision>,
    entries: BTreeMap<u64, String>,
    tombstones: BTreeMap<u64, String>,
}

impl Manifest {
    /// Of the last change.
    pub const fn version(&self) -> u64 {
        self.head.version
    }

    /// Entries and tombstones.
    pub fn rows(&self) -> usize {
        self.by_id.len()
    }

    /// How many entries there are.
    pub fn entries(&self) -> usize {
        self.entries.len()
    }

    /// The last change of an entry, which may have removed it.
    pub fn revision(&self, id: &str) -> Option<&Revision> {
        self.by_id.get(id)
    }

    /// An entry, if it is there.
    pub fn get(&self, id: &str) -> Option<&Content> {
        self.by_id.get(id)?.content.as_ref()
    }

    /// Entries and tombstones after an id, in the byte order of ids.
    pub fn after<'a>(
        &'a self,
        id: &str,
    ) -> impl Iterator<Item = (&'a String, &'a Revision)> + use<'a> {
        self.by_id
            .range::<str, _>((Bound::Excluded(id), Bound::Unbounded))
    }

    /// Decides a change: new contents by id, `None` to remove.
    pub fn edit(
        &self,
        changes: &BTreeMap<String, Option<Content>>,
        at: Timestamp,
    ) -> Result<Edit, ListFull> {
        let mut edit = Edit {
            head: self.head,
            ..Edit::default()
        };
        let (mut entries, mut rows) = (self.entries.len(), self.rows());
        for (id, content) in changes {
            let is_there = self.get(id).is_some();
            if is_there || content.is_some() {
                entries = entries + usize::from(content.is_some()) - usize::from(is_there);
                rows += usize::from(!self.by_id.contains_key(id));
                edit.head.version += 1;
                let revision = Revision {
                    version: edit.head.version,
                    at,
                    content: content.clone(),
                };
                edit.revisions.push((id.clone(), revision));
            }
        }
        if entries > ENTRIES_MAX {
            return Err(ListFull);
        }
        let oldest = self
            .tombstones
            .iter()
            .filter(|(_, id)| changes.get(*id).is_none_or(Option::is_none));
        for (version, id) in oldest.take((rows - entries).saturating_sub(ENTRIES_MAX)) {
            edit.head.horizon = edit.head.horizon.max(*version);
            edit.forgotten.push(id.clone());
        }
        Ok(edit)
    }

    /// Takes over what is stored.
    pub fn adopt(&mut self, edit: Edit) {
        self.head = edit.head;
        for id in edit
            .forgotten
            .iter()
            .chain(edit.revisions.iter().map(|(id, _)| id))
        {
            if let Some(before) = self.by_id.remove(id) {
                self.entries.remove(&before.version);
                self.tombstones.remove(&before.version);
            }
        }
        for (id, revision) in edit.revisions {
            let by_version = if revision.content.is_some() {
                &mut self.entries
            } else {
                &mut self.tombstones
            };
            by_version.insert(revision.version, id.clone());
            self.by_id.insert(id, revision);
        }
    }

    /// What a device lacks that has a version; `None` has it begin anew. Who has version 0 holds nothing.
    pub fn diff(&self, since: Option<u64>, model: Option<&str>) -> Diff {
        let Head {
            version, horizon, ..
        } = self.head;
        let since = since.filter(|since| *since == 0 || (horizon..=version).contains(since));
        let mut diff = Diff {
            version,
            is_full: since.is_none(),
            ..Diff::default()
        };
        let since = since.unwrap_or_default();
        for (_, id) in self
            .entries
            .range(since + 1..)
            .chain(self.tombstones.range(since + 1..))
        {
            if self
                .by_id
                .get(id)
                .is_some_and(|one| one.content_for(model).is_some())
            {
                diff.additions.push(id.clone());
            } else if since > 0 {
                // Also one of another model: it may have been of this one before.
                diff.removals.push(id.clone());
            }
        }
        diff
    }
}
