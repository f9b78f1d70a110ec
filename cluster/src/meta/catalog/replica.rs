//! This node's copy of the catalog in memory, brought up to date whenever the meta group applies something.
//!
//! It follows the notes of single changes, and reads everything where they do not reach: at the start, and after a snapshot
//! was taken over. Rows are read one by one while others may be written: what was read too early is read again, because its
//! change is noted behind.

use std::collections::{BTreeMap, BTreeSet};

use parking_lot::{Mutex, RwLock};
use tokio::sync::watch;
use umbel_core::{
    catalog::{Catalog, Change, Kind, Outcome},
    cluster::RequestId,
    ids::Name,
};
use umbel_storage::Ledger;

use super::rows::{self, Head, Note};
use crate::meta::{messages::CatalogRequest, rows::RowError};

/// Changes that are noted. Somebody who asks again does so within seconds, and there are about a hundred changes in one.
pub(super) const NOTES_MAX: u64 = 2_048;
/// How often rows are read again that change meanwhile. The next notice comes soon.
const ATTEMPTS: usize = 8;

/// The copy.
#[derive(Default)]
pub(super) struct Copy {
    known: RwLock<Known>,
    revision: watch::Sender<u64>,
    /// One at a time brings it up to date.
    refreshing: Mutex<()>,
}

/// What is known of the catalog.
#[derive(Default)]
pub(super) struct Known {
    /// All resources.
    pub(super) catalog: Catalog,
    /// The last change.
    pub(super) revision: u64,
    notes: BTreeMap<u64, Note>,
    /// The request and the revision of each note. Every change is looked up here, to detect a retry.
    requests: BTreeSet<(RequestId, u64)>,
}

impl Known {
    /// What came of a change that was asked for before.
    pub(super) fn remembered(&self, request: &CatalogRequest) -> Option<Outcome> {
        let Change { kind, name, .. } = &request.change;
        let own = self
            .requests
            .range((request.id, 0)..=(request.id, u64::MAX));
        let mut newest_first = own
            .rev()
            .filter_map(|(_, revision)| self.notes.get(revision));
        // What went with it has a note of its own.
        let is_it = |note: &&Note| note.kind == *kind && note.name == *name;
        Some(newest_first.find(is_it)?.outcome)
    }

    fn note(&mut self, revision: u64, note: Note) {
        let request = note.request;
        if let Some(replaced) = self.notes.insert(revision, note) {
            self.requests.remove(&(replaced.request, revision));
        }
        self.requests.insert((request, revision));
        if self.notes.len() as u64 > NOTES_MAX
            && let Some((oldest, dropped)) = self.notes.pop_first()
        {
            self.requests.remove(&(dropped.request, oldest));
        }
    }
}

impl Copy {
    /// Shows what is known.
    pub(super) fn read<T>(&self, read: impl FnOnce(&Known) -> T) -> T {
        read(&self.known.read())
    }

    /// The last change, and word of later ones.
    pub(super) fn watch(&self) -> watch::Receiver<u64> {
        self.revision.subscribe()
    }

    /// Takes in what is new. Says whether all there was at that moment is known: it is not while rows are being replaced.
    pub(super) fn refresh(&self, ledger: &dyn Ledger) -> Result<bool, RowError> {
        let _one = self.refreshing.lock();
        for _ in 0..ATTEMPTS {
            let head = rows::head(ledger)?;
            let (revision, resources) =
                self.read(|known| (known.revision, known.catalog.len() as u64));
            // Rows may go back for a moment, and then come to the same again.
            if head.revision < revision
                || (head.revision == revision && head.resources == resources)
            {
                self.tell(revision);
                return Ok(head.revision == revision);
            }
            let is_near = revision > 0 && head.revision - revision < NOTES_MAX;
            if !is_near || head.revision == revision || !self.follow(ledger, revision, &head)? {
                self.read_all(ledger, &head)?;
            }
        }
        Ok(false)
    }

    fn tell(&self, revision: u64) {
        self.revision.send_if_modified(|told| {
            let is_new = *told != revision;
            *told = revision;
            is_new
        });
    }

    /// Takes single changes in; false if one of them is not noted any more.
    fn follow(&self, ledger: &dyn Ledger, since: u64, head: &Head) -> Result<bool, RowError> {
        for revision in since + 1..=head.revision {
            let Some(note) = rows::note(ledger, revision)? else {
                return Ok(false);
            };
            let (kind, name): (Kind, &Name) = (note.kind, &note.name);
            let current = rows::current(ledger, kind, name)?;
            let resource = current.map(|current| current.resource);
            let mut known = self.known.write();
            known.catalog.put(kind, name, resource);
            known.revision = revision;
            known.note(revision, note);
        }
        Ok(true)
    }

    /// Reads everything. What changes meanwhile is noted after `head`; rows that are fewer than it says, and do not change,
    /// are being put there.
    fn read_all(&self, ledger: &dyn Ledger, head: &Head) -> Result<(), RowError> {
        let mut known = Known {
            revision: head.revision,
            ..Known::default()
        };
        rows::each_note(ledger, |revision, note| {
            if revision <= head.revision {
                known.note(revision, note);
            }
        })?;
        rows::each_current(ledger, |kind, name, current| {
            known.catalog.put(kind, &name, Some(current.resource));
        })?;
        let is_whole = known.catalog.len() as u64 == head.resources;
        if is_whole || rows::head(ledger)? != *head {
            *self.known.write() = known;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use umbel_core::catalog::{Conditions, Verb};

    use super::*;

    #[test]
    fn a_retry_gets_the_outcome_of_its_own_resource_until_the_note_is_dropped() {
        let note = |request: u64, kind, revision| Note {
            request: RequestId(request.into()),
            kind,
            name: Name::parse("anna").unwrap(),
            outcome: Outcome::Deleted(revision),
        };
        let retry = CatalogRequest {
            id: RequestId(1),
            change: Change {
                kind: Kind::User,
                name: Name::parse("anna").unwrap(),
                verb: Verb::Delete,
                conditions: Conditions::default(),
                by: "test".to_owned(),
            },
        };
        let mut known = Known::default();
        known.note(1, note(1, Kind::User, 1));
        known.note(2, note(1, Kind::Token, 2));
        for revision in 3..=NOTES_MAX {
            known.note(revision, note(revision, Kind::User, revision));
        }
        assert_eq!(known.remembered(&retry), Some(Outcome::Deleted(1)));
        let next = NOTES_MAX + 1;
        known.note(next, note(next, Kind::User, next));
        assert_eq!(known.remembered(&retry), None);
        assert_eq!(known.requests.len(), known.notes.len());
    }
}
