//! In-memory cache of the catalog, refreshed when the meta group applies an entry.
//!
//! It follows the change log, and reloads everything at startup and when the log has a gap after a
//! snapshot. Reads are not atomic, but a row that changes concurrently has a later change record
//! and is read again. The store writes an entry in key order: the head, the resources, and then the
//! change records. Only a change record therefore proves that its resource is written.

use std::collections::{BTreeMap, BTreeSet};

use parking_lot::{Mutex, RwLock};
use tokio::sync::watch;
use umbel_core::{
    catalog::{Catalog, Change, Kind, Outcome},
    cluster::RequestId,
    ids::Name,
};
use umbel_storage::Ledger;

use super::rows::{self, ChangeRecord, Head};
use crate::meta::{messages::CatalogRequest, rows::RowError};

/// Length of the change log. Retries arrive within seconds, at about 100 changes per second.
pub(super) const CHANGE_LOG_MAX: u64 = 2_048;
/// Maximum attempts while rows change concurrently. Another refresh follows soon.
const ATTEMPTS: usize = 8;

#[derive(Default)]
pub(super) struct CatalogCache {
    cached: RwLock<CachedCatalog>,
    revision: watch::Sender<u64>,
    /// Serializes refreshes.
    refresh_lock: Mutex<()>,
}

#[derive(Default)]
pub(super) struct CachedCatalog {
    pub(super) catalog: Catalog,
    pub(super) revision: u64,
    changes: BTreeMap<u64, ChangeRecord>,
    /// The request and the revision of each note. Every change is looked up here, to detect a retry.
    requests: BTreeSet<(RequestId, u64)>,
}

impl CachedCatalog {
    /// Returns the earlier outcome if this request is a retry.
    pub(super) fn previous_outcome(&self, request: &CatalogRequest) -> Option<Outcome> {
        let Change { kind, name, .. } = &request.change;
        let entries = self
            .requests
            .range((request.id, 0)..=(request.id, u64::MAX));
        let mut newest_first = entries
            .rev()
            .filter_map(|(_, revision)| self.changes.get(revision));
        // Cascading deletions have their own records with the same request ID.
        let is_match = |record: &&ChangeRecord| record.kind == *kind && record.name == *name;
        Some(newest_first.find(is_match)?.outcome)
    }

    fn record_change(&mut self, revision: u64, record: ChangeRecord) {
        let request = record.request;
        if let Some(replaced) = self.changes.insert(revision, record) {
            self.requests.remove(&(replaced.request, revision));
        }
        self.requests.insert((request, revision));
        if self.changes.len() as u64 > CHANGE_LOG_MAX
            && let Some((oldest_revision, dropped_record)) = self.changes.pop_first()
        {
            self.requests
                .remove(&(dropped_record.request, oldest_revision));
        }
    }
}

impl CatalogCache {
    pub(super) fn read<T>(&self, read: impl FnOnce(&CachedCatalog) -> T) -> T {
        read(&self.cached.read())
    }

    /// Watches the cached revision.
    pub(super) fn watch(&self) -> watch::Receiver<u64> {
        self.revision.subscribe()
    }

    /// Loads new changes. Returns `true` if the cache is complete, which it is not while rows are
    /// being replaced.
    pub(super) fn refresh(&self, ledger: &dyn Ledger) -> Result<bool, RowError> {
        let _guard = self.refresh_lock.lock();
        for _ in 0..ATTEMPTS {
            let head = rows::head(ledger)?;
            let (revision, resource_count, has_records) = self.read(|cached| {
                let resource_count = cached.catalog.len() as u64;
                (cached.revision, resource_count, !cached.changes.is_empty())
            });
            let is_current = head.revision == revision
                && head.resource_count == resource_count
                && (has_records || rows::read_change_record(ledger, revision)?.is_none());
            // Rows can temporarily fall behind the cache and catch up again.
            if is_current || head.revision < revision {
                self.publish_revision(revision);
                return Ok(is_current);
            }

            let is_in_change_log = has_records && head.revision - revision < CHANGE_LOG_MAX;
            if !is_in_change_log
                || head.revision == revision
                || !self.apply_change_log(ledger, revision, &head)?
            {
                self.read_all(ledger, &head)?;
            }
        }
        Ok(false)
    }

    fn publish_revision(&self, revision: u64) {
        self.revision.send_if_modified(|published| {
            let is_new = *published != revision;
            *published = revision;
            is_new
        });
    }

    /// Applies changes from the change log. Returns `false` if a record is missing.
    fn apply_change_log(
        &self,
        ledger: &dyn Ledger,
        since_revision: u64,
        head: &Head,
    ) -> Result<bool, RowError> {
        for revision in since_revision + 1..=head.revision {
            let Some(record) = rows::read_change_record(ledger, revision)? else {
                return Ok(false);
            };
            let (kind, name): (Kind, &Name) = (record.kind, &record.name);
            let current = rows::read_current(ledger, kind, name)?;
            let resource = current.map(|current| current.resource);

            let mut cached = self.cached.write();
            cached.catalog.put(kind, name, resource);
            cached.revision = revision;
            cached.record_change(revision, record);
        }
        Ok(true)
    }

    /// Reloads everything. Concurrent changes are logged after `head`. Missing rows with an
    /// unchanged head mean that a restore is running.
    fn read_all(&self, ledger: &dyn Ledger, head: &Head) -> Result<(), RowError> {
        // A restore empties the change log, so then only the head has the revision.
        let mut cached = CachedCatalog {
            revision: head.revision,
            ..CachedCatalog::default()
        };
        rows::for_each_change_record(ledger, |revision, record| {
            if revision <= head.revision {
                cached.revision = revision;
                cached.record_change(revision, record);
            }
        })?;
        rows::for_each_resource(ledger, |kind, name, current| {
            cached.catalog.put(kind, &name, Some(current.resource));
        })?;

        let is_complete = cached.catalog.len() as u64 == head.resource_count;
        if is_complete || rows::head(ledger)? != *head {
            *self.cached.write() = cached;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests;
