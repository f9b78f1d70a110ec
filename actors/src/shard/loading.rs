//! The progress of a shard's recovery. A client is served as soon as its own record is loaded.

use std::collections::BTreeSet;

use parking_lot::Mutex;
use tokio::sync::Notify;
use umbel_core::ids::{ClientId, Term};

use super::Shard;
use crate::model::Refused;

/// Limit of the clients that are loaded ahead of the scan. Further ones wait for the scan.
const EARLY_LOADS_MAX: usize = 65_536;

#[derive(Default)]
pub(crate) struct Loading {
    state: Mutex<State>,
    /// Signals that more clients can be served.
    pub(crate) progress: Notify,
}

#[derive(Default)]
struct State {
    /// Stays set after a recovery has failed.
    term: Option<Term>,
    is_running: bool,
    /// The last client that the scan has loaded.
    cursor: Option<ClientId>,
    requested: BTreeSet<ClientId>,
    loaded_ahead: BTreeSet<ClientId>,
    /// Clients whose will is published at the end of the recovery. They must not reconnect earlier.
    awaiting_will: BTreeSet<ClientId>,
}

impl State {
    fn is_loaded(&self, client: &ClientId) -> bool {
        self.cursor
            .as_ref()
            .is_some_and(|cursor| client.as_str() <= cursor.as_str())
            || self.loaded_ahead.contains(client)
    }
}

/// The recovery's side. Dropping it ends the service of single clients.
pub(crate) struct Loader<'a>(&'a Loading);

impl Loading {
    pub(crate) fn begin(&self, term: Term) -> Loader<'_> {
        *self.state.lock() = State {
            term: Some(term),
            is_running: true,
            ..State::default()
        };
        self.progress.notify_waiters();
        Loader(self)
    }

    pub(crate) fn was_started(&self, term: Term) -> bool {
        self.state.lock().term == Some(term)
    }

    /// Asks the recovery to load this client next.
    pub(crate) fn request(&self, client: &ClientId) {
        let mut state = self.state.lock();
        if state.is_running
            && !state.is_loaded(client)
            && state.requested.len() + state.loaded_ahead.len() < EARLY_LOADS_MAX
        {
            state.requested.insert(client.clone());
        }
    }
}

impl Loader<'_> {
    pub(crate) fn is_loaded(&self, client: &ClientId) -> bool {
        self.0.state.lock().is_loaded(client)
    }

    pub(crate) fn take_wanted(&self) -> BTreeSet<ClientId> {
        std::mem::take(&mut self.0.state.lock().requested)
    }

    pub(crate) fn mark_awaiting_will(&self, client: &ClientId) {
        self.0.state.lock().awaiting_will.insert(client.clone());
    }

    /// Starts to serve the clients up to `cursor`, and those in `loaded_ahead`.
    pub(crate) fn advance(&self, cursor: Option<ClientId>, loaded_ahead: BTreeSet<ClientId>) {
        let mut state = self.0.state.lock();
        state.cursor = cursor;
        state.loaded_ahead.extend(loaded_ahead);
        drop(state);
        self.0.progress.notify_waiters();
    }
}

impl Drop for Loader<'_> {
    fn drop(&mut self) {
        let mut state = self.0.state.lock();
        *state = State {
            term: state.term,
            ..State::default()
        };
        drop(state);
        self.0.progress.notify_waiters();
    }
}

impl Shard {
    /// Like [`Shard::term`], for work that concerns only this client.
    pub(crate) fn term_for(&self, client: &ClientId) -> Result<Term, Refused> {
        let term = self.owned_term()?;
        let is_loaded = || {
            let state = self.loading.state.lock();
            // The recovery may have ended since the first check.
            state.term == Some(term)
                && state.is_loaded(client)
                && !state.awaiting_will.contains(client)
                || self.is_recovered(term)
        };
        (self.is_recovered(term) || is_loaded())
            .then_some(term)
            .ok_or(Refused::NotOwner)
    }

    /// Like [`Shard::ensure_term`], for work that concerns only this client.
    pub(crate) fn ensure_term_for(&self, client: &ClientId, term: Term) -> Result<(), Refused> {
        (self.term_for(client)? == term)
            .then_some(())
            .ok_or(Refused::NotOwner)
    }

    /// The term of the state in memory, whether it is complete or not. Ignores the lease.
    pub(crate) fn loaded_term(&self) -> Option<Term> {
        let state = self.loading.state.lock();
        state
            .term
            .filter(|_| state.is_running)
            .or_else(|| self.recovered_term())
    }
}
