//! Lost-gateway sweep: a gateway is asked, or is gone, and whoever of its clients does not answer has lost its connection.
//!
//! A call is open from the moment its gateway's word is due. Who connects through that gateway meanwhile has answered,
//! so a list that was made before cannot harm it. When the word is complete, late, or not to be had, the call closes:
//! unless all have answered, the table is walked, and each client of the gateway that has not answered is doubted: its actor
//! looks once more and, if it is so, tells the machine that the gateway is lost. The walk has a rate, so that a gateway
//! of ten thousand clients does not stop everybody else.
//!
//! The word of a gateway whose link is up is never late: it is busy, or the owner is, and doubting thousands would make both busier.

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

use super::incarnations::{Life, Verdict, is_linked, judge};

/// One gateway's clients in one shard, called by name.
pub(crate) struct GatewaySweep {
    pub(crate) life: Life,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    answered: HashSet<ClientId>,
    /// The gateway has answered for all, without naming them.
    is_confirmed: bool,
    /// When the call closes by itself.
    until: Option<Tick>,
    /// The gateway's comparison that answers it.
    round: Option<u64>,
    is_closing: bool,
    /// How far the walk came.
    cursor: Option<ClientId>,
    is_walked: bool,
    /// Those whose actor could not look.
    again: Vec<ClientId>,
    doubted: usize,
}

impl GatewaySweep {
    pub(crate) fn has_answered(&self, client: &ClientId) -> bool {
        let state = self.state.lock();
        state.is_confirmed || state.answered.contains(client)
    }

    /// Those who have answered, if they are at least so many and not too many to be looked at in one turn.
    pub(crate) fn answered(&self, expected: RangeInclusive<usize>) -> Option<Vec<ClientId>> {
        let answered = &self.state.lock().answered;
        let is_expected = expected.contains(&answered.len());
        is_expected.then(|| answered.iter().cloned().collect())
    }

    pub(crate) fn answer(&self, client: ClientId) {
        self.state.lock().answered.insert(client);
    }

    /// The gateway's word is complete.
    pub(crate) fn close(&self) {
        self.state.lock().is_closing = true;
    }

    /// The gateway is speaking: it is given time for the rest.
    pub(crate) fn prolong(&self, until: Tick) {
        let mut state = self.state.lock();
        state.until = state.until.map(|set| set.max(until));
    }

    /// An actor could not look: it is asked again.
    pub(crate) fn again(&self, client: ClientId) {
        self.state.lock().again.push(client);
    }

    /// Takes out those whose actor could not look.
    pub(crate) fn take_again(&self) -> Vec<ClientId> {
        std::mem::take(&mut self.state.lock().again)
    }

    /// There was no time for them in this turn.
    pub(crate) fn put_back(&self, clients: &[ClientId]) {
        self.state.lock().again.extend_from_slice(clients);
    }

    /// An actor was asked to look.
    pub(crate) fn count_doubt(&self) {
        self.state.lock().doubted += 1;
    }

    /// The client after which the walk goes on.
    pub(crate) fn cursor(&self) -> Option<ClientId> {
        self.state.lock().cursor.clone()
    }

    /// The walk came to this client, who may be the last.
    pub(crate) fn came_to(&self, cursor: Option<ClientId>, is_last: bool) {
        let mut state = self.state.lock();
        state.cursor = cursor;
        state.is_walked = is_last;
    }

    pub(crate) fn is_walked(&self) -> bool {
        let state = self.state.lock();
        state.is_walked || state.is_confirmed
    }

    fn is_due(&self, now: Tick) -> bool {
        let mut state = self.state.lock();
        state.is_closing |= state.until.is_some_and(|until| until <= now);
        state.is_closing
    }
}

/// The roll calls of a shard.
#[derive(Default)]
pub(crate) struct Rolls {
    open: Mutex<Vec<Arc<GatewaySweep>>>,
    /// So that a connect need not look when there is none.
    is_any: AtomicBool,
    /// Gateways that may have clients here, and whether they are known to be gone.
    gateways: Mutex<BTreeMap<Life, bool>>,
}

impl Rolls {
    pub(crate) fn clear(&self) {
        self.open.lock().clear();
        self.gateways.lock().clear();
        self.is_any.store(false, Ordering::Release);
    }

    /// A client of this gateway is there.
    pub(crate) fn met(&self, life: Life) {
        let mut gateways = self.gateways.lock();
        match gateways.get_mut(&life) {
            Some(is_called) => *is_called = false,
            None => {
                gateways.insert(life, false);
            },
        }
    }

    /// A client of this gateway was there, and its record says already that the gateway is gone: nobody need be asked.
    pub(crate) fn met_gone(&self, life: Life) {
        self.gateways.lock().entry(life).or_insert(true);
    }

    /// Who connected has answered.
    pub(crate) fn connected(&self, life: Life, client: &ClientId) {
        self.met(life);
        if self.is_any.load(Ordering::Acquire) {
            self.answer(life, client);
        }
    }

    pub(crate) fn answer(&self, life: Life, client: &ClientId) {
        for roll in self.open.lock().iter().filter(|roll| roll.life == life) {
            roll.answer(client.clone());
        }
    }

    /// A gateway holds all that is recorded with it.
    pub(crate) fn answer_all(&self, life: Life) {
        for roll in self.open.lock().iter().filter(|roll| roll.life == life) {
            let mut state = roll.state.lock();
            (state.is_confirmed, state.is_closing) = (true, true);
        }
        // It may have been found gone just now: then it is called again.
        self.met(life);
    }

    /// Opens a call that closes at a time unless its gateway's word comes first. One that is open already goes on.
    pub(crate) fn open(&self, life: Life, until: Tick) -> Arc<GatewaySweep> {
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

    /// Calls the clients of a gateway that is gone. What it said in a call that is still open counts for nothing.
    pub(crate) fn call_gone(&self, life: Life) {
        let state = State {
            is_closing: true,
            ..State::default()
        };
        self.add(&mut self.open.lock(), life, state);
    }

    fn add(
        &self,
        open: &mut Vec<Arc<GatewaySweep>>,
        life: Life,
        state: State,
    ) -> Arc<GatewaySweep> {
        let state = Mutex::new(state);
        let roll = Arc::new(GatewaySweep { life, state });
        open.push(Arc::clone(&roll));
        self.is_any.store(true, Ordering::Release);
        roll
    }

    /// No call closes by itself before this time.
    pub(crate) fn prolong_all(&self, until: Tick) {
        self.open.lock().iter().for_each(|roll| roll.prolong(until));
    }

    /// The same for the calls of gateways that can be spoken to.
    pub(crate) fn prolong_linked(&self, nodes: &dyn Nodes, until: Tick) {
        let open = self.open.lock();
        let linked = open.iter().filter(|roll| is_linked(roll.life, nodes));
        linked.for_each(|roll| roll.prolong(until));
    }

    /// A gateway begins to speak.
    pub(crate) fn begin(&self, life: Life, round: u64, until: Tick) -> Arc<GatewaySweep> {
        let roll = self.open(life, until);
        roll.state.lock().round = Some(round);
        roll
    }

    /// The call that a gateway's words belong to.
    pub(crate) fn find(&self, life: Life, round: u64) -> Option<Arc<GatewaySweep>> {
        let open = self.open.lock();
        let found = open.iter().find(|roll| {
            let state = roll.state.lock();
            roll.life == life && state.round == Some(round) && !state.is_closing
        });
        found.map(Arc::clone)
    }

    /// Whether any gateway is called.
    #[cfg(test)]
    pub(crate) fn is_any_open(&self) -> bool {
        !self.open.lock().is_empty()
    }

    fn is_open(&self, life: Life) -> bool {
        self.open.lock().iter().any(|roll| roll.life == life)
    }

    /// Gateways that are gone, and were not called yet.
    pub(crate) fn newly_gone(&self, nodes: &dyn Nodes) -> Vec<Life> {
        let mut gateways = self.gateways.lock();
        let mut gone = Vec::new();
        for (life, is_called) in gateways.iter_mut() {
            let is_due = match judge(*life, nodes) {
                Verdict::Alive => {
                    *is_called = false;
                    false
                },
                Verdict::Gone => true,
                // It may be a node that this one has yet to hear of: it has the time that others have.
                Verdict::Stranger => !self.is_open(*life),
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

    /// Lets go of a call whose walk is over, once no actor holds it.
    pub(crate) fn end(&self, roll: &Arc<GatewaySweep>) {
        let mut open = self.open.lock();
        // Ours and the list's.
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
