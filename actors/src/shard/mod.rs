//! One shard on this node: its table of compact records, and the way from a command to an awake actor.
//!
//! Order of locks: table, then gate, then one of registry, troubles, alarms or index, then latest; never back.

pub(crate) mod common;
pub(crate) mod dispatch;
pub(crate) mod gateways;
pub(crate) mod slot;
pub(crate) mod supervisor;
mod table;
pub(crate) mod writer;

use std::{
    collections::{BTreeMap, HashMap},
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::Duration,
};

use parking_lot::{Mutex, RwLock};
use ractor::{ActorCell, ActorId};
use umbel_core::{
    device::DeviceRecord,
    ids::{ClientId, ShardId, Term},
    index::Index,
    time::{Tick, Timestamp},
};

use self::{
    common::Common,
    slot::{Mode, Slot},
    table::SlotTable,
    writer::ShardWriter,
};
use crate::{
    alerts::owner::AlertCache,
    bookkeeping::{
        admission::Places,
        deduplication::Applied,
        gateway_counts::Headcount,
        gateway_sweep::Rolls,
        lease_gaps::Lapse,
        lost_gateways::Served,
        pending_commits::Unsettled,
        quarantine::Troubles,
        timers::{Alarm, Alarms},
    },
    configurations::state::{Standing, Tally},
    events,
    heartbeats::payloads::AllLastWords,
    lists::cache::Manifests,
    model::Refused,
    records::Rows,
    rollouts::inbox::Inbox,
    sites::state::Marks,
    streams::latest::LatestTable,
};

pub(crate) struct Shard {
    pub(crate) id: ShardId,
    pub(crate) common: Arc<Common>,
    pub(crate) table: RwLock<SlotTable>,
    /// Which device an awake actor belongs to.
    pub(crate) registry: Mutex<HashMap<ActorId, Arc<Slot>>>,
    pub(crate) troubles: Mutex<Troubles>,
    alarms: Mutex<Alarms>,
    /// Records that differ from what is stored, because the machine holds the difference too small to store
    /// (a session is stale): a crash finds it out again, sleep must not forget it. One for each such session.
    volatile: Mutex<BTreeMap<ClientId, Arc<DeviceRecord>>>,
    pub(crate) in_flight: Arc<Places>,
    /// Commands of other nodes that were applied lately.
    pub(crate) applied: Arc<Applied>,
    /// What waits for the writer of its executions.
    pub(crate) executions: Inbox,
    /// Gateways whose clients are called.
    pub(crate) rolls: Rolls,
    /// How many clients each gateway has here.
    pub(crate) headcount: Headcount,
    /// Devices that wait to learn what became of a change.
    pub(crate) unsettled: Unsettled,
    /// What its devices can be asked for.
    pub(crate) index: RwLock<Index>,
    /// The wall time of tick zero in milliseconds, for lists that are sorted by `last_seen`.
    pub(crate) tick_origin: AtomicU64,
    /// How far its devices are with their configurations.
    pub(crate) configured: Tally,
    /// What its devices said with their heartbeats.
    pub(crate) last_words: AllLastWords,
    /// What they measured last.
    pub(crate) latest: RwLock<LatestTable>,
    pub(crate) alerts: ShardWriter<AlertCache>,
    pub(crate) certificates: ShardWriter,
    pub(crate) controllers: ShardWriter,
    pub(crate) events: ShardWriter,
    pub(crate) kv: ShardWriter,
    pub(crate) lists: ShardWriter<Manifests>,
    /// The linked sites whose changes it queues.
    pub(crate) sites: Marks,
    supervisor: RwLock<Option<ActorCell>>,
    /// The term whose state the table shows, plus one; zero before the first recovery.
    recovered: AtomicU64,
    /// When recovery is tried again after it failed.
    retry_at: AtomicU64,
    has_served: AtomicBool,
    /// When this node took it up, in milliseconds: what is recorded since, it has told.
    taken_up: AtomicU64,
    /// Since when anybody serves it.
    pub(crate) served: Served,
    /// When this node could not speak for it.
    pub(crate) lapse: Lapse,
}

impl Shard {
    pub(crate) fn new(id: ShardId, common: &Arc<Common>) -> Arc<Self> {
        Arc::new(Self {
            id,
            common: Arc::clone(common),
            table: RwLock::default(),
            registry: Mutex::default(),
            troubles: Mutex::default(),
            alarms: Mutex::new(Alarms::new(common.clock.tick())),
            volatile: Mutex::default(),
            in_flight: Places::new(common.config.shard_in_flight_max),
            applied: Arc::default(),
            executions: Inbox::default(),
            rolls: Rolls::default(),
            headcount: Headcount::default(),
            unsettled: Unsettled::default(),
            index: RwLock::default(),
            tick_origin: AtomicU64::new(0),
            configured: Tally::default(),
            last_words: AllLastWords::default(),
            latest: RwLock::default(),
            certificates: ShardWriter::default(),
            kv: ShardWriter::default(),
            controllers: ShardWriter::default(),
            lists: ShardWriter::default(),
            sites: Marks::default(),
            alerts: ShardWriter::default(),
            events: ShardWriter::with_queue_limit(events::WRITE_QUEUE_MAX),
            supervisor: RwLock::new(None),
            recovered: AtomicU64::new(0),
            retry_at: AtomicU64::new(0),
            has_served: AtomicBool::new(false),
            taken_up: AtomicU64::new(0),
            served: Served::default(),
            lapse: Lapse::default(),
        })
    }

    /// The term in which commands may be worked on: owned, and its state known.
    pub(crate) fn term(&self) -> Result<Term, Refused> {
        if self.common.is_stopping() {
            return Err(Refused::Stopping);
        }
        let term = self.common.ledger.term(self.id).ok_or(Refused::NotOwner)?;
        self.is_recovered(term)
            .then_some(term)
            .ok_or(Refused::NotOwner)
    }

    /// Whether commands may still be worked on in the term in which a read was made.
    pub(crate) fn still(&self, term: Term) -> Result<(), Refused> {
        if self.term()? == term {
            Ok(())
        } else {
            Err(Refused::NotOwner)
        }
    }

    /// Whether this node owns the shard, even if it does not know its state yet.
    pub(crate) fn is_owned(&self) -> bool {
        self.common.ledger.term(self.id).is_some()
    }

    /// The term whose state the table shows.
    pub(crate) fn shown(&self) -> Option<Term> {
        self.recovered
            .load(Ordering::Acquire)
            .checked_sub(1)
            .map(Term)
    }

    /// Whether what the owner has to do by itself is tried again after this refusal. A lease that lapses for a moment, or a
    /// hand-over that is called off, goes on in the same term, and then nobody schedules anything anew.
    pub(crate) fn may_retry(&self, why: Refused) -> bool {
        why.passes() || (why == Refused::NotOwner && self.shown().is_some())
    }

    pub(crate) fn is_recovered(&self, term: Term) -> bool {
        self.recovered.load(Ordering::Acquire) == term.0.saturating_add(1)
    }

    /// Whether recovery may be tried now.
    pub(crate) fn may_recover(&self, now: Tick) -> bool {
        self.retry_at.load(Ordering::Acquire) <= now.millis()
    }

    /// Recovery failed: not again before this.
    pub(crate) fn retry_recovery_at(&self, at: Tick) {
        self.retry_at.store(at.millis(), Ordering::Release);
    }

    /// Whether this process has served the shard before, so that its sessions may still be connected here.
    pub(crate) fn has_served(&self) -> bool {
        self.has_served.load(Ordering::Acquire)
    }

    pub(crate) fn set_supervisor(&self, supervisor: Option<ActorCell>) {
        *self.supervisor.write() = supervisor;
    }

    pub(crate) fn supervisor(&self) -> Option<ActorCell> {
        self.supervisor.read().clone()
    }

    /// The record of a client, if it has one.
    pub(crate) fn find(&self, id: &ClientId) -> Option<Arc<Slot>> {
        self.table.read().get(id).map(Arc::clone)
    }

    /// The record of a client; a bare one if there is none. Bare ones leave when their actor sleeps.
    pub(crate) fn slot(&self, id: &ClientId) -> Arc<Slot> {
        if let Some(slot) = self.find(id) {
            return slot;
        }
        Arc::clone(self.table.write().get_or_insert(id))
    }

    /// Up to `limit` records after an id, in id order.
    pub(crate) fn slots_after(&self, after: Option<&ClientId>, limit: usize) -> Vec<Arc<Slot>> {
        let table = self.table.read();
        table.after(after).take(limit).map(Arc::clone).collect()
    }

    /// The clients of one life of a gateway among the next `limit` after an id, and the last id looked at if there may be more.
    /// The clients of other gateways must cost next to nothing.
    pub(crate) fn clients_of(
        &self,
        life: u32,
        after: Option<&ClientId>,
        limit: usize,
    ) -> (Vec<ClientId>, Option<ClientId>) {
        let table = self.table.read();
        let mut clients = Vec::new();
        for (looked, slot) in (1..).zip(table.after(after)) {
            if slot.life() == life {
                clients.push(slot.id().clone());
            }
            if looked == limit {
                return (clients, Some(slot.id().clone()));
            }
        }
        (clients, None)
    }

    /// What is stored of the shard.
    pub(crate) fn rows(&self) -> Rows<'_> {
        Rows::new(self.common.ledger.as_ref(), self.id)
    }

    /// The record of a client as it is known: the committed one, or the one in memory that is newer.
    pub(crate) fn load_device(
        &self,
        client: &ClientId,
    ) -> Result<Option<Arc<DeviceRecord>>, Refused> {
        if let Some(record) = self.volatile(client) {
            return Ok(Some(record));
        }
        Ok(self.rows().device(client)?.map(Arc::new))
    }

    /// The record of a client that is newer than the stored one.
    pub(crate) fn volatile(&self, client: &ClientId) -> Option<Arc<DeviceRecord>> {
        self.volatile.lock().get(client).map(Arc::clone)
    }

    /// Keeps a record that is newer than the stored one, or forgets it because the stored one is newest.
    pub(crate) fn set_volatile(&self, client: &ClientId, record: Option<Arc<DeviceRecord>>) {
        let mut volatile = self.volatile.lock();
        match record {
            Some(record) => volatile.insert(client.clone(), record),
            None => volatile.remove(client),
        };
    }

    /// The record of a client is gone, or is not known here any more.
    pub(crate) fn uncount(&self, slot: &Slot) {
        let before = self.headcount.follow(|| slot.head(), || slot.clear());
        self.common.census.moved(before, None);
        self.index.write().remove(slot.id().as_str());
        self.configured.note(slot.configured(), Standing::None);
    }

    /// Sets an alarm.
    pub(crate) fn alarm(&self, device: &ClientId, after: Duration, alarm: Alarm) {
        let at = self.common.clock.tick() + after;
        self.alarms.lock().set(device.clone(), at, alarm);
    }

    /// Sets an alarm again that could not be heard.
    pub(crate) fn alarm_again(&self, device: &ClientId, after: Duration, alarm: Alarm) {
        let at = self.common.clock.tick() + after;
        self.alarms.lock().set_again(device.clone(), at, alarm);
    }

    /// The alarms that are due.
    pub(crate) fn due(&self, now: Tick) -> Vec<(ClientId, Alarm)> {
        self.alarms.lock().take_due(now)
    }

    /// Refuses commands until the table shows the state of the term that begins. What the table showed before is
    /// taken back, since it may have been another node's to change.
    pub(crate) fn begin_recovery(&self, term: Term) -> Vec<Arc<Slot>> {
        let shown = self.recovered.swap(0, Ordering::AcqRel);
        // Only the next term surely had no other owner before it, who may have known better.
        if shown != term.0 {
            self.volatile.lock().clear();
            self.last_words.clear();
            *self.latest.write() = LatestTable::default();
        }
        self.rolls.clear();
        *self.index.write() = Index::default();
        self.configured.forget();
        *self.alarms.lock() = Alarms::new(self.common.clock.tick());
        let slots = self.slots_after(None, usize::MAX);
        for slot in &slots {
            self.uncount(slot);
        }
        slots
    }

    /// The table shows the state of this term: commands are taken.
    pub(crate) fn end_recovery(&self, term: Term, before: Vec<Arc<Slot>>) {
        for slot in before {
            self.forget_if_bare(&slot);
        }
        // No gateway could answer while the shard was read, which takes seconds if it is large.
        self.rolls
            .prolong_all(self.common.clock.tick() + self.common.config.resync_within);
        let now = self.common.clock.shared().millis();
        self.taken_up.store(now, Ordering::Release);
        self.has_served.store(true, Ordering::Release);
        self.recovered
            .store(term.0.saturating_add(1), Ordering::Release);
        self.common.moves.send_modify(|moves| *moves += 1);
    }

    /// When this node took it up.
    pub(crate) fn taken_up_at(&self) -> Timestamp {
        Timestamp::from_millis(self.taken_up.load(Ordering::Acquire))
    }

    /// Whether watchers heard of what was recorded at this time: an owner before may have died between the two.
    pub(crate) fn has_told(&self, recorded: Timestamp) -> bool {
        recorded.millis() > self.taken_up.load(Ordering::Acquire)
    }

    /// The shard is another node's: what this node knew of it goes. Actors that work finish, and are refused; the rest
    /// of them goes in the next turn.
    pub(crate) fn drop_all(self: &Arc<Self>) {
        self.recovered.store(0, Ordering::Release);
        self.has_served.store(false, Ordering::Release);
        self.volatile.lock().clear();
        self.last_words.clear();
        *self.latest.write() = LatestTable::default();
        self.rolls.clear();
        self.applied.clear();
        self.lists.clear_cache();
        *self.index.write() = Index::default();
        *self.alarms.lock() = Alarms::new(self.common.clock.tick());
        *self.troubles.lock() = Troubles::default();
        for slot in self.slots_after(None, usize::MAX) {
            self.uncount(&slot);
            let mode = {
                let mut gate = slot.gate.lock();
                if matches!(gate.mode, Mode::Resting | Mode::Quarantined) {
                    gate.mode = Mode::Open;
                }
                gate.awake.as_ref().map(|awake| awake.id())
            };
            match mode {
                Some(Some(actor)) => self.lull_idle(&slot, actor, None),
                // A turn ends by itself.
                Some(None) => {},
                None => self.forget_if_bare(&slot),
            }
        }
        self.common.moves.send_modify(|moves| *moves += 1);
    }

    /// Whether anything is known here that only an owner knows.
    pub(crate) fn is_blank(&self) -> bool {
        self.recovered.load(Ordering::Acquire) == 0 && self.table.read().is_empty()
    }
}
