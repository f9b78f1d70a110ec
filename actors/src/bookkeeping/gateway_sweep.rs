//! Gateway sweep: marks clients as lost if their gateway is gone or does not confirm them.
//!
//! A sweep opens when a gateway's connection list is due. Clients that connect meanwhile count as
//! confirmed, so an older list cannot affect them. The sweep closes when the list is complete, late
//! or unavailable. Unless all clients are confirmed, the shard's table is scanned. The actor of
//! each unconfirmed client checks again and reports the gateway loss to its state machine. The scan
//! is rate-limited, so that a gateway with 10,000 clients does not starve other work.
//!
//! A connected gateway never times out. It or the owner is busy, and checking thousands of clients
//! would add load to both.

use std::{
    collections::{BTreeMap, HashSet},
    ops::RangeInclusive,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
};

use parking_lot::Mutex;
use tracing::debug;
use umbel_core::{ids::ClientId, time::Tick};
use umbel_storage::nodes::Nodes;

use super::incarnations::{Incarnation, Liveness, check_liveness, is_linked};

/// A sweep over one gateway's clients in one shard.
pub(crate) struct GatewaySweep {
    pub(crate) incarnation: Incarnation,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    confirmed_clients: HashSet<ClientId>,
    /// The gateway confirmed all clients without listing them.
    is_all_confirmed: bool,
    /// Deadline at which the sweep closes.
    deadline: Option<Tick>,
    /// The gateway's reconciliation round.
    round: Option<u64>,
    is_closing: bool,
    /// Position of the table scan.
    cursor: Option<ClientId>,
    is_scanned: bool,
    /// Clients whose check must be retried.
    retries: Vec<ClientId>,
    unconfirmed_count: usize,
}

impl GatewaySweep {
    pub(crate) fn is_client_confirmed(&self, client: &ClientId) -> bool {
        let state = self.state.lock();
        state.is_all_confirmed || state.confirmed_clients.contains(client)
    }

    /// Returns the confirmed clients if their number is within `expected_count`.
    pub(crate) fn confirmed_clients(
        &self,
        expected_count: RangeInclusive<usize>,
    ) -> Option<Vec<ClientId>> {
        let confirmed = &self.state.lock().confirmed_clients;
        let is_expected = expected_count.contains(&confirmed.len());
        is_expected.then(|| confirmed.iter().cloned().collect())
    }

    pub(crate) fn confirm(&self, client: ClientId) {
        self.state.lock().confirmed_clients.insert(client);
    }

    /// Marks the gateway's list as complete.
    pub(crate) fn close(&self) {
        self.state.lock().is_closing = true;
    }

    /// Extends the deadline while the gateway is sending its list.
    pub(crate) fn prolong(&self, deadline: Tick) {
        let mut state = self.state.lock();
        state.deadline = state.deadline.map(|current| current.max(deadline));
    }

    /// Queues a client whose actor could not run the check.
    pub(crate) fn retry(&self, client: ClientId) {
        self.state.lock().retries.push(client);
    }

    pub(crate) fn take_retries(&self) -> Vec<ClientId> {
        std::mem::take(&mut self.state.lock().retries)
    }

    /// Requeues clients that did not fit into this tick.
    pub(crate) fn put_back(&self, clients: &[ClientId]) {
        self.state.lock().retries.extend_from_slice(clients);
    }

    /// Counts a check that was sent to an actor.
    pub(crate) fn count_check(&self) {
        self.state.lock().unconfirmed_count += 1;
    }

    /// The client after which the scan continues.
    pub(crate) fn cursor(&self) -> Option<ClientId> {
        self.state.lock().cursor.clone()
    }

    pub(crate) fn set_cursor(&self, cursor: Option<ClientId>, is_last: bool) {
        let mut state = self.state.lock();
        state.cursor = cursor;
        state.is_scanned = is_last;
    }

    pub(crate) fn is_scanned(&self) -> bool {
        let state = self.state.lock();
        state.is_scanned || state.is_all_confirmed
    }

    fn is_due(&self, now: Tick) -> bool {
        let mut state = self.state.lock();
        state.is_closing |= state.deadline.is_some_and(|deadline| deadline <= now);
        state.is_closing
    }
}

/// The open sweeps of a shard.
#[derive(Default)]
pub(crate) struct GatewaySweeps {
    open_sweeps: Mutex<Vec<Arc<GatewaySweep>>>,
    /// Lets a connect skip the lock if no sweep is open.
    has_open: AtomicBool,
    /// Gateways that may have clients here, and whether they are known to be gone.
    is_gone_by_gateway: Mutex<BTreeMap<Incarnation, bool>>,
}

impl GatewaySweeps {
    /// Cancels all sweeps, including the checks that still wait in a mailbox. No confirmation could
    /// reach those checks, so they would mark connected clients as lost.
    pub(crate) fn clear(&self) {
        for sweep in self.open_sweeps.lock().drain(..) {
            sweep.state.lock().is_all_confirmed = true;
        }
        self.is_gone_by_gateway.lock().clear();
        self.has_open.store(false, Ordering::Release);
    }

    /// Records that this gateway has a client in the shard.
    pub(crate) fn track(&self, incarnation: Incarnation) {
        let mut gateways = self.is_gone_by_gateway.lock();
        match gateways.get_mut(&incarnation) {
            Some(is_gone) => *is_gone = false,
            None => {
                gateways.insert(incarnation, false);
            },
        }
    }

    /// Records a gateway that a client's record already marks as lost, so it needs no sweep.
    pub(crate) fn track_gone(&self, incarnation: Incarnation) {
        self.is_gone_by_gateway
            .lock()
            .entry(incarnation)
            .or_insert(true);
    }

    /// Confirms a client that just connected.
    pub(crate) fn record_connect(&self, incarnation: Incarnation, client: &ClientId) {
        self.track(incarnation);
        if self.has_open.load(Ordering::Acquire) {
            self.confirm(incarnation, client);
        }
    }

    pub(crate) fn confirm(&self, incarnation: Incarnation, client: &ClientId) {
        for sweep in self
            .open_sweeps
            .lock()
            .iter()
            .filter(|sweep| sweep.incarnation == incarnation)
        {
            sweep.confirm(client.clone());
        }
    }

    /// Confirms all clients of a gateway.
    pub(crate) fn confirm_all(&self, incarnation: Incarnation) {
        for sweep in self
            .open_sweeps
            .lock()
            .iter()
            .filter(|sweep| sweep.incarnation == incarnation)
        {
            let mut state = sweep.state.lock();
            state.is_all_confirmed = true;
            state.is_closing = true;
        }
        // If the gateway was just found gone, this makes it get a new sweep.
        self.track(incarnation);
    }

    /// Opens a sweep with a deadline, or returns the one that is already open.
    pub(crate) fn open(&self, incarnation: Incarnation, deadline: Tick) -> Arc<GatewaySweep> {
        let mut open_sweeps = self.open_sweeps.lock();
        let existing = open_sweeps
            .iter()
            .find(|sweep| sweep.incarnation == incarnation && !sweep.state.lock().is_closing);
        if let Some(sweep) = existing {
            return Arc::clone(sweep);
        }

        let state = State {
            deadline: Some(deadline),
            ..State::default()
        };
        self.add(&mut open_sweeps, incarnation, state)
    }

    /// Starts a sweep of a lost gateway. Confirmations in other open sweeps do not count.
    pub(crate) fn sweep_gone(&self, incarnation: Incarnation) {
        let state = State {
            is_closing: true,
            ..State::default()
        };
        self.add(&mut self.open_sweeps.lock(), incarnation, state);
    }

    fn add(
        &self,
        open_sweeps: &mut Vec<Arc<GatewaySweep>>,
        incarnation: Incarnation,
        state: State,
    ) -> Arc<GatewaySweep> {
        let state = Mutex::new(state);
        let sweep = Arc::new(GatewaySweep { incarnation, state });
        open_sweeps.push(Arc::clone(&sweep));
        self.has_open.store(true, Ordering::Release);
        sweep
    }

    /// Extends the deadline of all sweeps.
    pub(crate) fn prolong_all(&self, deadline: Tick) {
        self.open_sweeps
            .lock()
            .iter()
            .for_each(|sweep| sweep.prolong(deadline));
    }

    /// Extends the deadline of sweeps whose gateway is connected.
    pub(crate) fn prolong_linked(&self, nodes: &dyn Nodes, deadline: Tick) {
        let open_sweeps = self.open_sweeps.lock();
        let linked_sweeps = open_sweeps
            .iter()
            .filter(|sweep| is_linked(sweep.incarnation, nodes));
        linked_sweeps.for_each(|sweep| sweep.prolong(deadline));
    }

    /// Starts a gateway's reconciliation round.
    pub(crate) fn begin(
        &self,
        incarnation: Incarnation,
        round: u64,
        deadline: Tick,
    ) -> Arc<GatewaySweep> {
        let sweep = self.open(incarnation, deadline);
        sweep.state.lock().round = Some(round);
        sweep
    }

    /// Finds the sweep of a reconciliation round.
    pub(crate) fn find(&self, incarnation: Incarnation, round: u64) -> Option<Arc<GatewaySweep>> {
        let open_sweeps = self.open_sweeps.lock();
        let matching = open_sweeps.iter().find(|sweep| {
            let state = sweep.state.lock();
            sweep.incarnation == incarnation && state.round == Some(round) && !state.is_closing
        });
        matching.map(Arc::clone)
    }

    pub(crate) fn is_any_open(&self) -> bool {
        self.has_open.load(Ordering::Acquire)
    }

    fn is_open(&self, incarnation: Incarnation) -> bool {
        self.open_sweeps
            .lock()
            .iter()
            .any(|sweep| sweep.incarnation == incarnation)
    }

    /// Returns the lost gateways that have not been swept yet.
    pub(crate) fn newly_gone(&self, nodes: &dyn Nodes) -> Vec<Incarnation> {
        let mut gateways = self.is_gone_by_gateway.lock();
        let mut gone_gateways = Vec::new();
        for (incarnation, is_gone) in gateways.iter_mut() {
            let is_due = match check_liveness(*incarnation, nodes) {
                Liveness::Alive => {
                    *is_gone = false;
                    false
                },
                Liveness::Gone => true,
                // This node may not know the gateway yet, so give it the usual deadline.
                Liveness::Unknown => !self.is_open(*incarnation),
            };

            if is_due && incarnation.is_known() && !*is_gone {
                *is_gone = true;
                gone_gateways.push(*incarnation);
            }
        }
        gone_gateways
    }

    pub(crate) fn due(&self, now: Tick) -> Vec<Arc<GatewaySweep>> {
        if !self.has_open.load(Ordering::Acquire) {
            return Vec::new();
        }
        let open_sweeps = self.open_sweeps.lock();
        open_sweeps
            .iter()
            .filter(|sweep| sweep.is_due(now))
            .map(Arc::clone)
            .collect()
    }

    /// Removes a finished sweep once no actor references it.
    pub(crate) fn end(&self, sweep: &Arc<GatewaySweep>) {
        let mut open_sweeps = self.open_sweeps.lock();
        // The caller and the list hold two references.
        if Arc::strong_count(sweep) > 2 || !sweep.state.lock().retries.is_empty() {
            return;
        }

        open_sweeps.retain(|other| !Arc::ptr_eq(other, sweep));
        self.has_open
            .store(!open_sweeps.is_empty(), Ordering::Release);
        drop(open_sweeps);

        let unconfirmed_count = sweep.state.lock().unconfirmed_count;
        if unconfirmed_count > 0 {
            debug!(gateway = %sweep.incarnation, doubted = unconfirmed_count, "checked the unconfirmed clients of a gateway");
        }
    }
}
