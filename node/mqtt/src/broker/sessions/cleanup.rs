//! Tracks the deletion of the rows of ended sessions.
//!
//! A client that starts a new session gets its CONNACK only after the deletion commits. Otherwise,
//! after a failover, the next owner would attribute the old rows to the new session.

use std::collections::BTreeMap;

use parking_lot::Mutex;
use umbel_core::ids::ClientId;

use super::Sessions;
use crate::broker::{
    mailbox::Mailbox,
    ticket::{Outcome, Pending},
};

/// Minimum map size at which finished entries are pruned.
const PRUNE_THRESHOLD_MIN: usize = 64;

#[derive(Debug, Default)]
pub(crate) struct PendingCleanups(Mutex<Inner>);

#[derive(Debug, Default)]
struct Inner {
    cleanups: BTreeMap<ClientId, Pending>,
    /// Size at which to prune next: twice the size after the last pruning.
    prune_threshold: usize,
}

impl PendingCleanups {
    /// Registers the pending deletion of a client's rows.
    pub(super) fn add(&self, client: &ClientId, cleanup: Pending) {
        if cleanup.outcome_if_ready().is_some_and(Outcome::is_done) {
            return;
        }
        let mut inner = self.0.lock();
        let Inner {
            cleanups,
            prune_threshold,
        } = &mut *inner;
        if cleanups.len() >= *prune_threshold {
            cleanups.retain(|_, cleanup| cleanup.outcome_if_ready().is_none());
            *prune_threshold = (cleanups.len() * 2).max(PRUNE_THRESHOLD_MIN);
        }
        cleanups.insert(client.clone(), cleanup);
    }

    fn for_client(&self, client: &ClientId) -> Option<Pending> {
        let mut inner = self.0.lock();
        let cleanup = inner.cleanups.get(client).cloned()?;
        if cleanup.outcome_if_ready().is_some() {
            inner.cleanups.remove(client);
        }
        Some(cleanup)
    }
}

impl Sessions {
    /// Completes when all rows of the client's earlier sessions are deleted.
    pub(super) fn wait_for_cleanup(&self, session: &Mailbox) -> Pending {
        let Some(cleanup) = self.cleanups.for_client(session.client()) else {
            return Pending::Ready(Outcome::Done);
        };
        let has_failed = cleanup
            .outcome_if_ready()
            .is_some_and(|outcome| !outcome.is_done());
        if !has_failed || self.leftovers.has_rows_of(session.client()) {
            return cleanup;
        }
        self.purge(session);
        self.cleanups
            .for_client(session.client())
            .unwrap_or(cleanup)
    }
}
