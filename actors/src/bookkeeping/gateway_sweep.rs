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
    pub(crate) life: Incarnation,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    answered: HashSet<ClientId>,
    /// The gateway confirmed all clients without listing them.
    is_confirmed: bool,
    /// Deadline at which the sweep closes.
    until: Option<Tick>,
    /// The gateway's reconciliation round.
    round: Option<u64>,
    is_closing: bool,
    /// Position of the table scan.
    cursor: Option<ClientId>,
    is_walked: bool,
    /// Clients whose check must be retried.
    again: Vec<ClientId>,
    doubted: usize,
}

impl GatewaySweep {
    pub(crate) fn is_client_confirmed(&self, client: &ClientId) -> bool {
        let state = self.state.lock();
        state.is_confirmed || state.answered.contains(client)
    }

    /// Returns the confirmed clients if their number is within `expected`.
    pub(crate) fn confirmed_clients(
        &self,
        expected: RangeInclusive<usize>,
    ) -> Option<Vec<ClientId>> {
        let answered = &self.state.lock().answered;
        let is_expected = expected.contains(&answered.len());
        is_expected.then(|| answered.iter().cloned().collect())
    }

    pub(crate) fn confirm(&self, client: ClientId) {
        self.state.lock().answered.insert(client);
    }

    /// Marks the gateway's list as complete.
    pub(crate) fn close(&self) {
        self.state.lock().is_closing = true;
    }

    /// Extends the deadline while the gateway is sending its list.
    pub(crate) fn prolong(&self, until: Tick) {
        let mut state = self.state.lock();
        state.until = state.until.map(|set| set.max(until));
    }

    /// Queues a client whose actor could not run the check.
    pub(crate) fn retry(&self, client: ClientId) {
        self.state.lock().again.push(client);
    }

    pub(crate) fn take_retries(&self) -> Vec<ClientId> {
        std::mem::take(&mut self.state.lock().again)
    }

    /// Requeues clients that did not fit into this tick.
    pub(crate) fn put_back(&self, clients: &[ClientId]) {
        self.state.lock().again.extend_from_slice(clients);
    }

    /// Counts a check that was sent to an actor.
    pub(crate) fn count_check(&self) {
        self.state.lock().doubted += 1;
    }

    /// The client after which the scan continues.
    pub(crate) fn cursor(&self) -> Option<ClientId> {
        self.state.lock().cursor.clone()
    }

    pub(crate) fn set_cursor(&self, cursor: Option<ClientId>, is_last: bool) {
        let mut state = self.state.lock();
        state.cursor = cursor;
        state.is_walked = is_last;
    }

    pub(crate) fn is_scanned(&self) -> bool {
        let state = self.state.lock();
        state.is_walked || state.is_confirmed
    }

    fn is_due(&self, now: Tick) -> bool {
        let mut state = self.state.lock();
        state.is_closing |= state.until.is_some_and(|until| until <= now);
        state.is_closing
    }
}

/// The open sweeps of a shard.
#[derive(Default)]
pub(crate) struct GatewaySweeps {
    open: Mutex<Vec<Arc<GatewaySweep>>>,
    /// Lets a connect skip the lock if no sweep is open.
    is_any: AtomicBool,
    /// Gateways that may have clients here, and whether they are known to be gone.
    gateways: Mutex<BTreeMap<Incarnation, bool>>,
}

impl GatewaySweeps {
    /// Cancels all sweeps, including the checks that still wait in a mailbox. No confirmation could
    /// reach those checks, so they would mark connected clients as lost.
    pub(crate) fn clear(&self) {
        for sweep in self.open.lock().drain(..) {
            sweep.state.lock().is_confirmed = true;
        }
        self.gateways.lock().clear();
        self.is_any.store(false, Ordering::Release);
    }

    /// Records that this gateway has a client in the shard.
    pub(crate) fn track(&self, life: Incarnation) {
        let mut gateways = self.gateways.lock();
        match gateways.get_mut(&life) {
            Some(is_called) => *is_called = false,
            None => {
                gateways.insert(life, false);
            },
        }
    }

    /// Records a gateway that a client's record already marks as lost, so it needs no sweep.
    pub(crate) fn track_gone(&self, life: Incarnation) {
        self.gateways.lock().entry(life).or_insert(true);
    }

    /// Confirms a client that just connected.
    pub(crate) fn connected(&self, life: Incarnation, client: &ClientId) {
        self.track(life);
        if self.is_any.load(Ordering::Acquire) {
            self.confirm(life, client);
        }
    }

    pub(crate) fn confirm(&self, life: Incarnation, client: &ClientId) {
        for roll in self.open.lock().iter().filter(|roll| roll.life == life) {
            roll.confirm(client.clone());
        }
    }

    /// Confirms all clients of a gateway.
    pub(crate) fn confirm_all(&self, life: Incarnation) {
        for roll in self.open.lock().iter().filter(|roll| roll.life == life) {
            let mut state = roll.state.lock();
            (state.is_confirmed, state.is_closing) = (true, true);
        }
        // If the gateway was just found gone, this makes it get a new sweep.
        self.track(life);
    }

    /// Opens a sweep with a deadline, or returns the one that is already open.
    pub(crate) fn open(&self, life: Incarnation, until: Tick) -> Arc<GatewaySweep> {
        let mut open = self.open.lock();
        let known = open
            .iter()
            .find(|roll| roll.life == life && !roll.state.lock().is_closing);
        if let Some(roll) = known {
            return Arc::clone(roll);
        }
        let state = State {
            until: Some(until),
            ..State::default()
        };
        self.add(&mut open, life, state)
    }

    /// Starts a sweep of a lost gateway. Confirmations in other open sweeps do not count.
    pub(crate) fn sweep_gone(&self, life: Incarnation) {
        let state = State {
            is_closing: true,
            ..State::default()
        };
        self.add(&mut self.open.lock(), life, state);
    }

    fn add(
        &self,
        open: &mut Vec<Arc<GatewaySweep>>,
        life: Incarnation,
        state: State,
    ) -> Arc<GatewaySweep> {
        let state = Mutex::new(state);
        let roll = Arc::new(GatewaySweep { life, state });
        open.push(Arc::clone(&roll));
        self.is_any.store(true, Ordering::Release);
        roll
    }

    /// Extends the deadline of all sweeps.
    pub(crate) fn prolong_all(&self, until: Tick) {
        self.open.lock().iter().for_each(|roll| roll.prolong(until));
    }

    /// Extends the deadline of sweeps whose gateway is connected.
    pub(crate) fn prolong_linked(&self, nodes: &dyn Nodes, until: Tick) {
        let open = self.open.lock();
        let linked = open.iter().filter(|roll| is_linked(roll.life, nodes));
        linked.for_each(|roll| roll.prolong(until));
    }

    /// Starts a gateway's reconciliation round.
    pub(crate) fn begin(&self, life: Incarnation, round: u64, until: Tick) -> Arc<GatewaySweep> {
        let roll = self.open(life, until);
        roll.state.lock().round = Some(round);
        roll
    }

    /// Finds the sweep of a reconciliation round.
    pub(crate) fn find(&self, life: Incarnation, round: u64) -> Option<Arc<GatewaySweep>> {
        let open = self.open.lock();
        let found = open.iter().find(|roll| {
            let state = roll.state.lock();
            roll.life == life && state.round == Some(round) && !state.is_closing
        });
        found.map(Arc::clone)
    }

    pub(crate) fn is_any_open(&self) -> bool {
        self.is_any.load(Ordering::Acquire)
    }

    fn is_open(&self, life: Incarnation) -> bool {
        self.open.lock().iter().any(|roll| roll.life == life)
    }

    /// Returns the lost gateways that have not been swept yet.
    pub(crate) fn newly_gone(&self, nodes: &dyn Nodes) -> Vec<Incarnation> {
        let mut gateways = self.gateways.lock();
        let mut gone = Vec::new();
        for (life, is_called) in gateways.iter_mut() {
            let is_due = match check_liveness(*life, nodes) {
                Liveness::Alive => {
                    *is_called = false;
                    false
                },
                Liveness::Gone => true,
                // This node may not know the gateway yet, so give it the usual deadline.
                Liveness::Unknown => !self.is_open(*life),
            };
            if is_due && life.is_known() && !*is_called {
                *is_called = true;
                gone.push(*life);
            }
        }
        gone
    }

    pub(crate) fn due(&self, now: Tick) -> Vec<Arc<GatewaySweep>> {
        if !self.is_any.load(Ordering::Acquire) {
            return Vec::new();
        }
        let open = self.open.lock();
        open.iter()
            .filter(|roll| roll.is_due(now))
            .map(Arc::clone)
            .collect()
    }

    /// Removes a finished sweep once no actor references it.
    pub(crate) fn end(&self, roll: &Arc<GatewaySweep>) {
        let mut open = self.open.lock();
        // The caller and the list hold two references.
        if Arc::strong_count(roll) > 2 || !roll.state.lock().again.is_empty() {
            return;
        }
        open.retain(|known| !Arc::ptr_eq(known, roll));
        self.is_any.store(!open.is_empty(), Ordering::Release);
        drop(open);
        let doubted = roll.state.lock().doubted;
        if doubted > 0 {
            debug!(gateway = %roll.life, doubted, "checked the unconfirmed clients of a gateway");
        }
    }
}
