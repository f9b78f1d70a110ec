//! Caches the revocation list and, on the meta leader, updates it.

use std::{sync::Arc, time::Duration};

use parking_lot::{Mutex, RwLock};
use tokio::sync::watch;
use umbel_core::{
    certificates::{REVOCATION_UPDATES_MAX, RevocationUpdate, Revocations},
    time::Timestamp,
};
use umbel_storage::{ReadError, Write};

use super::rows::{self, Head};
use crate::meta::{
    groups::Groups,
    leader_lock::{DecisionGuard, DecisionLock},
    messages::MetaResponse,
    rows::RowError,
    service::Clock,
};

/// Rows read at once; each may have 40 KB.
const PAGE: usize = 64;
/// Interval for pruning expired entries from memory.
const PRUNE_INTERVAL: Duration = Duration::from_hours(1);

pub(in super::super) struct RevocationService {
    groups: Arc<dyn Groups>,
    clock: Clock,
    revocations: RwLock<Revocations>,
    /// The last applied row.
    last_applied: watch::Sender<u64>,
    /// Serializes refreshes. Holds the time of the last pruning.
    refresh_lock: Mutex<Timestamp>,
    decision_lock: DecisionLock,
    /// Cursor of the leader's scan for expired rows.
    expiry_cursor: Mutex<u64>,
}

impl RevocationService {
    /// Loads the list. Rows that are not readable yet are loaded later.
    pub(in super::super) fn start(groups: Arc<dyn Groups>, clock: Clock) -> Result<Self, RowError> {
        let service = Self {
            groups,
            clock,
            revocations: RwLock::default(),
            last_applied: watch::Sender::new(0),
            refresh_lock: Mutex::default(),
            decision_lock: DecisionLock::default(),
            expiry_cursor: Mutex::default(),
        };
        service.refresh()?;
        Ok(service)
    }

    pub(super) fn groups(&self) -> &dyn Groups {
        self.groups.as_ref()
    }

    pub(super) fn read<T>(&self, read: impl FnOnce(&Revocations) -> T) -> T {
        read(&self.revocations.read())
    }

    pub(super) fn watch(&self) -> watch::Receiver<u64> {
        self.last_applied.subscribe()
    }

    /// Applies new rows. Ignores corruption, which the group repairs, but fails on rows of a newer
    /// release.
    pub(in super::super) fn refresh(&self) -> Result<(), RowError> {
        match self.apply_new_rows() {
            Ok(_is_complete) => Ok(()),
            Err(RowError::Read(ReadError::Damaged { .. })) => Ok(()),
            Err(RowError::Read(error)) => {
                tracing::warn!(%error, "cannot read the certificate revocation list");
                Ok(())
            },
            Err(error) => Err(error),
        }
    }

    /// Applies new rows and returns `true` if the cache is complete, which it is not while rows are
    /// being replaced. The cursor advances only over rows that were read, so a row still being
    /// written is not skipped.
    fn apply_new_rows(&self) -> Result<bool, RowError> {
        let mut pruned_at = self.refresh_lock.lock();
        let ledger = self.groups.as_ref();
        let head = rows::head(ledger)?;

        let mut last_row = *self.last_applied.borrow();
        while last_row < head.last_row {
            let page = rows::read_updates(ledger, last_row, PAGE)?;
            let Some((newest_row, _)) = page.last() else {
                break;
            };
            last_row = *newest_row;
            let mut revocations = self.revocations.write();
            let updates = page.into_iter().flat_map(|(_, updates)| updates);
            updates.for_each(|update| revocations.apply(update));
        }

        let now = (self.clock)();
        if now.since(*pruned_at) >= PRUNE_INTERVAL {
            self.revocations.write().prune(now);
            *pruned_at = now;
        }

        self.last_applied.send_if_modified(|published| {
            let is_new = *published != last_row;
            *published = last_row;
            is_new
        });
        Ok(last_row == head.last_row)
    }

    /// Stores the new entries. Leader only. Responds with the last row number, or `None` if the
    /// list is full.
    pub(in super::super) async fn decide(&self, updates: Vec<RevocationUpdate>) -> MetaResponse {
        let result = self.decide_with_lock(updates).await;
        result.unwrap_or_else(|rejection| rejection)
    }

    async fn decide_with_lock(
        &self,
        updates: Vec<RevocationUpdate>,
    ) -> Result<MetaResponse, MetaResponse> {
        let mut guard: DecisionGuard<'_> = self.decision_lock.acquire(self.groups()).await?;
        let to_failure = |error: RowError| MetaResponse::Failed(error.to_string());
        if !self.apply_new_rows().map_err(to_failure)? {
            let reason = "this node's replica of the revocation list is incomplete";
            return Err(MetaResponse::Failed(reason.to_owned()));
        }

        let mut head = rows::head(self.groups()).map_err(to_failure)?;
        let new_updates = self.new_entries(updates);
        if new_updates.is_empty() {
            return Ok(guard.if_still_leader(MetaResponse::Revoked(Some(head.last_row))));
        }

        let mut writes = self.delete_expired(&mut head).map_err(to_failure)?;
        head.last_row += 1;
        head.update_count += new_updates.len() as u64;
        if head.update_count > REVOCATION_UPDATES_MAX {
            return Ok(guard.if_still_leader(MetaResponse::Revoked(None)));
        }

        writes.push(rows::put_updates(head.last_row, &new_updates).map_err(to_failure)?);
        writes.push(rows::put_head(&head).map_err(to_failure)?);
        guard.propose(writes).await?;
        // The next refresh reports any error.
        drop(self.refresh());
        Ok(MetaResponse::Revoked(Some(head.last_row)))
    }

    /// Returns the entries that must be stored, evaluating each after the previous ones.
    fn new_entries(&self, updates: Vec<RevocationUpdate>) -> Vec<RevocationUpdate> {
        let revocations = self.revocations.read();
        if let [_only] = updates.as_slice() {
            return updates
                .into_iter()
                .flat_map(|update| revocations.updates_to_store(update))
                .collect();
        }

        let mut next_revocations = revocations.clone();
        drop(revocations);
        let mut new_updates = Vec::with_capacity(updates.len());
        for update in updates {
            for update in next_revocations.updates_to_store(update) {
                next_revocations.apply(update.clone());
                new_updates.push(update);
            }
        }
        new_updates
    }

    /// Deletes the fully expired rows in the next page. The last row stays, because readers use its
    /// number to detect completeness.
    fn delete_expired(&self, head: &mut Head) -> Result<Vec<Write>, RowError> {
        let now = (self.clock)();
        let mut cursor = self.expiry_cursor.lock();
        let page = rows::read_updates(self.groups(), *cursor, PAGE)?;
        *cursor = page.last().map_or(0, |(last_row, _)| *last_row);

        let mut writes = Vec::new();
        for (row_number, updates) in page {
            if row_number < head.last_row && updates.iter().all(|update| update.is_expired(now)) {
                head.update_count = head.update_count.saturating_sub(updates.len() as u64);
                writes.push(rows::delete_updates(row_number));
            }
        }
        Ok(writes)
    }
}
