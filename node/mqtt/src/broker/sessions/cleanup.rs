//! Rows of sessions that are over, on their way out of storage.
//!
//! A client that begins anew is told so when they are gone: if the owner of its shard died before, the next one would take
//! what the old session left for the new one's.

use std::collections::BTreeMap;

use parking_lot::Mutex;
use umbel_core::ids::ClientId;

use super::Sessions;
use crate::broker::{
    mailbox::Mailbox,
    ticket::{Outcome, Pending},
};

/// Fewer than this are not looked through for those that are done.
const TIDY_MIN: usize = 64;

/// See the module.
#[derive(Debug, Default)]
pub(crate) struct Clearing(Mutex<Inner>);

#[derive(Debug, Default)]
struct Inner {
    sessions: BTreeMap<ClientId, Pending>,
    /// Looked through when there are so many: twice as many as were left the last time.
    tidy_at: usize,
}

impl Clearing {
    /// What a client's session left is being deleted.
    pub(super) fn add(&self, client: &ClientId, cleared: Pending) {
        if cleared.known().is_some_and(Outcome::is_done) {
            return;
        }
        let mut inner = self.0.lock();
        let Inner { sessions, tidy_at } = &mut *inner;
        if sessions.len() >= *tidy_at {
            sessions.retain(|_, cleared| cleared.known().is_none());
            *tidy_at = (sessions.len() * 2).max(TIDY_MIN);
        }
        sessions.insert(client.clone(), cleared);
    }

    fn of(&self, client: &ClientId) -> Option<Pending> {
        let mut inner = self.0.lock();
        let cleared = inner.sessions.get(client).cloned()?;
        if cleared.known().is_some() {
            inner.sessions.remove(client);
        }
        Some(cleared)
    }
}

impl Sessions {
    /// Done when nothing is left of the sessions before this one, which has just begun.
    pub(super) fn is_cleared(&self, home: &Mailbox) -> Pending {
        let Some(cleared) = self.clearing.of(home.client()) else {
            return Pending::Ready(Outcome::Done);
        };
        let is_refused = cleared.known().is_some_and(|outcome| !outcome.is_done());
        if !is_refused || self.leftovers.has_rows_of(home.client()) {
            return cleared;
        }
        self.purge(home);
        self.clearing.of(home.client()).unwrap_or(cleared)
    }
}
