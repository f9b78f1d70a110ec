//! One shard on this node: its slot table and the dispatch of commands to device actors.
//!
//! Lock order: `table`, then `gate`, then one of `registry`, `failures`, `alarms` or `index`, then
//! `latest`.

pub(crate) mod common;
pub(crate) mod dispatch;
pub(crate) mod gateways;
pub(crate) mod loading;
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
    device::{DeviceRecord, Rules},
    ids::{ClientId, ShardId, Term},
    index::Index,
    time::{Tick, Timestamp},
};

use self::{
    common::Common,
    loading::Loading,
    slot::{GateMode, Slot},
    table::SlotTable,
    writer::ShardWriter,
};
use crate::{
    alerts::owner::AlertCache,
    bookkeeping::{
        admission::PermitPool,
        deduplication::DedupIndex,
        gateway_counts::GatewayCounts,
        gateway_sweep::GatewaySweeps,
        lease_gaps::LeaseLapse,
        lost_gateways::ShardUptime,
        pending_commits::InDoubtDevices,
        quarantine::FailureTable,
        timers::{Alarm, Alarms},
    },
    changes::tail::ShardLog,
    configurations::state::{SyncState, Tally},
    events,
    heartbeats::payloads::HeartbeatPayloads,
    lists::cache::Manifests,
    model::Refused,
    records::Rows,
    rollouts::inbox::Inbox,
    sites::state::SiteMarks,
    streams::{checkpoint::Checkpoints, latest::LatestTable},
};

pub(crate) struct Shard {
    pub(crate) id: ShardId,
    pub(crate) common: Arc<Common>,
    pub(crate) slot_table: RwLock<SlotTable>,
    /// Maps each awake actor to its device's slot.
    pub(crate) slots_by_actor: Mutex<HashMap<ActorId, Arc<Slot>>>,
    pub(crate) failures: Mutex<FailureTable>,
    alarms: Mutex<Alarms>,
    /// Records with a change that the state machine does not persist (a stale session), one per
    /// such session. Recovery derives the change again after a crash, but it must survive the
    /// actor's sleep.
    volatile_records: Mutex<BTreeMap<ClientId, Arc<DeviceRecord>>>,
    pub(crate) in_flight: Arc<PermitPool>,
    /// Counts the timer commands among `in_flight`. The timer task applies the limit.
    pub(crate) timers_in_flight: Arc<PermitPool>,
    /// Recently applied commands from other nodes, for deduplication.
    pub(crate) dedup: Arc<DedupIndex>,
    /// Requests queued for the shard's execution writer.
    pub(crate) executions: Inbox,
    /// Gateway sweeps in progress.
    pub(crate) sweeps: GatewaySweeps,
    /// Number of clients per gateway.
    pub(crate) gateway_counts: GatewayCounts,
    /// Devices with a write whose outcome is unknown.
    pub(crate) in_doubt: InDoubtDevices,
    /// Search index of the shard's devices.
    pub(crate) index: RwLock<Index>,
    /// The wall time of tick zero in milliseconds, for lists that are sorted by `last_seen`.
    pub(crate) tick_origin: AtomicU64,
    /// Configuration progress of the shard's devices.
    pub(crate) config_tally: Tally,
    /// Last heartbeat payload of each device.
    pub(crate) last_heartbeats: HeartbeatPayloads,
    /// Latest metric values of each device.
    pub(crate) latest_values: RwLock<LatestTable>,
    pub(crate) checkpoints: Checkpoints,
    pub(crate) changes: ShardLog,
    pub(crate) alerts: ShardWriter<AlertCache>,
    pub(crate) certificates: ShardWriter,
    pub(crate) controllers: ShardWriter,
    pub(crate) events: ShardWriter,
    /// The cache is the key after which the expiry of markers continues.
    pub(crate) erasures: ShardWriter<Option<Vec<u8>>>,
    pub(crate) kv: ShardWriter,
    pub(crate) lists: ShardWriter<Manifests>,
    /// The linked sites for which this shard queues changes.
    pub(crate) sites: SiteMarks,
    supervisor: RwLock<Option<ActorCell>>,
    /// The term for which the table was recovered, plus one. Zero before the first recovery.
    recovered_term_plus_one: AtomicU64,
    pub(crate) loading: Loading,
    /// Earliest time to retry a failed recovery.
    recovery_retry_at: AtomicU64,
    has_served: AtomicBool,
    /// When this node took the shard over, in milliseconds. It has published every change recorded
    /// since.
    owned_since: AtomicU64,
    /// Tracks how long the shard has been served by any node.
    pub(crate) uptime: ShardUptime,
    /// Tracks when this node's lease had lapsed.
    pub(crate) lease_lapse: LeaseLapse,
}

impl Shard {
    pub(crate) fn new(id: ShardId, common: &Arc<Common>) -> Arc<Self> {
        Arc::new(Self {
            id,
            common: Arc::clone(common),
            slot_table: RwLock::default(),
            slots_by_actor: Mutex::default(),
            failures: Mutex::default(),
            alarms: Mutex::new(Alarms::new(common.clock.tick())),
            volatile_records: Mutex::default(),
            in_flight: PermitPool::new(common.config.shard_in_flight_max),
            timers_in_flight: PermitPool::new(usize::MAX),
            dedup: Arc::new(DedupIndex::new(Arc::clone(&common.request_id_count))),
            executions: Inbox::default(),
            sweeps: GatewaySweeps::default(),
            gateway_counts: GatewayCounts::default(),
            in_doubt: InDoubtDevices::default(),
            index: RwLock::default(),
            tick_origin: AtomicU64::new(0),
            config_tally: Tally::default(),
            last_heartbeats: HeartbeatPayloads::default(),
            latest_values: RwLock::default(),
            checkpoints: Checkpoints::default(),
            changes: ShardLog::default(),
            certificates: ShardWriter::default(),
            erasures: ShardWriter::default(),
            kv: ShardWriter::default(),
            controllers: ShardWriter::default(),
            lists: ShardWriter::default(),
            sites: SiteMarks::default(),
            alerts: ShardWriter::default(),
            events: ShardWriter::with_queue_limit(events::WRITE_QUEUE_MAX),
            supervisor: RwLock::new(None),
            recovered_term_plus_one: AtomicU64::new(0),
            loading: Loading::default(),
            recovery_retry_at: AtomicU64::new(0),
            has_served: AtomicBool::new(false),
            owned_since: AtomicU64::new(0),
            uptime: ShardUptime::default(),
            lease_lapse: LeaseLapse::default(),
        })
    }

    /// Returns the current term if this node owns the shard and has recovered it, so that it may
    /// process commands.
    pub(crate) fn term(&self) -> Result<Term, Refused> {
        let term = self.owned_term()?;
        self.is_recovered(term)
            .then_some(term)
            .ok_or(Refused::NotOwner)
    }

    /// Returns the current term if this node owns the shard. This suffices to read stored rows.
    pub(crate) fn owned_term(&self) -> Result<Term, Refused> {
        if self.common.is_stopping() {
            return Err(Refused::Stopping);
        }
        self.common.ledger.term(self.id).ok_or(Refused::NotOwner)
    }

    /// Fails unless this node still serves the shard in `term`, the term of an earlier read.
    pub(crate) fn ensure_term(&self, term: Term) -> Result<(), Refused> {
        if self.term()? == term {
            Ok(())
        } else {
            Err(Refused::NotOwner)
        }
    }

    /// Whether this node owns the shard, even if recovery has not finished.
    pub(crate) fn is_owned(&self) -> bool {
        self.common.ledger.term(self.id).is_some()
    }

    pub(crate) fn recovered_term(&self) -> Option<Term> {
        self.recovered_term_plus_one
            .load(Ordering::Acquire)
            .checked_sub(1)
            .map(Term)
    }

    /// Whether the owner should retry background work after this error. After a lost write, a brief
    /// lease lapse or a canceled handover the term stays the same, so no recovery reschedules the work.
    pub(crate) fn may_retry(&self, error: Refused) -> bool {
        let is_interrupted = matches!(error, Refused::NotOwner | Refused::Unavailable);
        error.is_transient() || (is_interrupted && self.loaded_term().is_some())
    }

    pub(crate) fn is_recovered(&self, term: Term) -> bool {
        self.recovered_term_plus_one.load(Ordering::Acquire) == term.0.saturating_add(1)
    }

    pub(crate) fn may_recover(&self, now: Tick) -> bool {
        self.recovery_retry_at.load(Ordering::Acquire) <= now.millis()
    }

    /// Delays the next recovery attempt until `at`.
    pub(crate) fn retry_recovery_at(&self, at: Tick) {
        self.recovery_retry_at.store(at.millis(), Ordering::Release);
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

    pub(crate) fn find(&self, id: &ClientId) -> Option<Arc<Slot>> {
        self.slot_table.read().get(id).map(Arc::clone)
    }

    /// Returns the client's slot, inserting an empty one if needed. An empty slot is removed when
    /// its actor sleeps.
    pub(crate) fn slot(&self, id: &ClientId) -> Arc<Slot> {
        if let Some(slot) = self.find(id) {
            return slot;
        }
        Arc::clone(self.slot_table.write().get_or_insert(id))
    }

    /// Returns up to `limit` slots after an ID, in ID order.
    pub(crate) fn slots_after(&self, after: Option<&ClientId>, limit: usize) -> Vec<Arc<Slot>> {
        let table = self.slot_table.read();
        table.after(after).take(limit).map(Arc::clone).collect()
    }

    /// Scans up to `limit` slots after an ID for the clients of one gateway incarnation. Also
    /// returns a cursor if there may be more. Skipping the clients of other gateways must be very
    /// cheap.
    pub(crate) fn clients_on_gateway(
        &self,
        incarnation_id: u32,
        after: Option<&ClientId>,
        limit: usize,
    ) -> (Vec<ClientId>, Option<ClientId>) {
        let table = self.slot_table.read();
        let mut clients = Vec::new();
        for (scanned, slot) in (1..).zip(table.after(after)) {
            if slot.incarnation_id() == incarnation_id {
                clients.push(slot.id().clone());
            }
            if scanned == limit {
                return (clients, Some(slot.id().clone()));
            }
        }
        (clients, None)
    }

    /// Returns a reader for the shard's stored rows.
    pub(crate) fn rows(&self) -> Rows<'_> {
        Rows::new(self.common.ledger.as_ref(), self.id)
    }

    /// The configured rules with this shard's version floor.
    pub(crate) fn rules(&self) -> Result<Rules, Refused> {
        Ok(Rules {
            version_floor: self.rows().version_floor()?,
            stores_edit_times: self.common.nodes.is_upgraded(),
            ..self.common.config.rules.clone()
        })
    }

    /// Reads on a blocking thread. A worker that waits for the disk also stalls the tasks that it
    /// has just woken, and possibly the runtime's timers.
    pub(crate) async fn read_rows<T: Send + 'static>(
        &self,
        read: impl FnOnce(Rows<'_>) -> Result<T, Refused> + Send + 'static,
    ) -> Result<T, Refused> {
        let ledger = Arc::clone(&self.common.ledger);
        let id = self.id;
        umbel_storage::spawn_blocking(move || read(Rows::new(ledger.as_ref(), id)))
            .await
            .unwrap_or(Err(Refused::Stopping))
    }

    /// Loads a client's record: the newer in-memory one if there is one, otherwise the committed
    /// one.
    pub(crate) fn load_device(
        &self,
        client: &ClientId,
    ) -> Result<Option<Arc<DeviceRecord>>, Refused> {
        if let Some(record) = self.volatile_record(client) {
            return Ok(Some(record));
        }
        Ok(self.rows().device(client)?.map(Arc::new))
    }

    /// Returns the client's in-memory record that is newer than the stored one.
    pub(crate) fn volatile_record(&self, client: &ClientId) -> Option<Arc<DeviceRecord>> {
        self.volatile_records.lock().get(client).map(Arc::clone)
    }

    /// Sets the in-memory record, or clears it when the stored record is current.
    pub(crate) fn set_volatile(&self, client: &ClientId, record: Option<Arc<DeviceRecord>>) {
        let mut volatile = self.volatile_records.lock();
        match record {
            Some(record) => volatile.insert(client.clone(), record),
            None => volatile.remove(client),
        };
    }

    /// Removes a client from the counters and the index after its record is deleted or unloaded.
    pub(crate) fn untrack(&self, slot: &Slot) {
        let previous_bucket = self
            .gateway_counts
            .update(|| slot.client_entry(), || slot.clear());
        self.common
            .presence_totals
            .record_transition(previous_bucket, None);
        self.common.relays.set(slot.id(), None);
        self.index.write().remove(slot.id().as_str());
        self.config_tally
            .set_state(slot.configuration_state(), SyncState::None);
    }

    pub(crate) fn set_alarm(&self, device: &ClientId, delay: Duration, alarm: Alarm) {
        let due_at = self.common.clock.tick() + delay;
        self.alarms.lock().set(device.clone(), due_at, alarm);
    }

    /// Reschedules an alarm that could not be delivered.
    pub(crate) fn reschedule_alarm(&self, device: &ClientId, delay: Duration, alarm: Alarm) {
        let due_at = self.common.clock.tick() + delay;
        self.alarms
            .lock()
            .set_if_absent(device.clone(), due_at, alarm);
    }

    pub(crate) fn take_due_alarms(&self, now: Tick, limit: usize) -> Vec<(ClientId, Alarm)> {
        self.alarms.lock().take_due(now, limit)
    }

    /// Rejects commands until the table is recovered for the new term. Clears the previous state,
    /// which another node may have changed.
    pub(crate) fn begin_recovery(&self, term: Term) -> Vec<Arc<Slot>> {
        let successor_term = self.recovered_term_plus_one.swap(0, Ordering::AcqRel);
        self.owned_since
            .store(self.common.clock.shared().millis(), Ordering::Release);

        // Keep in-memory state only for the directly following term. Otherwise another owner may
        // have had newer state.
        if successor_term != term.0 {
            self.volatile_records.lock().clear();
            self.last_heartbeats.clear();
            self.reset_latest_values();
        }

        self.sweeps.clear();
        *self.index.write() = Index::default();
        self.config_tally.forget();
        *self.alarms.lock() = Alarms::new(self.common.clock.tick());

        let slots = self.slots_after(None, usize::MAX);
        for slot in &slots {
            self.untrack(slot);
        }
        slots
    }

    /// Marks the table as recovered for this term and starts accepting commands.
    pub(crate) fn end_recovery(&self, term: Term, old_slots: Vec<Arc<Slot>>) {
        for slot in old_slots {
            self.remove_if_unused(&slot);
        }
        // Gateways could not respond during recovery, which takes seconds for a large shard.
        self.sweeps
            .prolong_all(self.common.clock.tick() + self.common.config.resync_timeout);

        let now = self.common.clock.shared().millis();
        self.owned_since.store(now, Ordering::Release);
        self.has_served.store(true, Ordering::Release);
        self.recovered_term_plus_one
            .store(term.0.saturating_add(1), Ordering::Release);
        self.common.owner_changes.send_modify(|count| *count += 1);
    }

    /// When this node took the shard over.
    pub(crate) fn owned_since(&self) -> Timestamp {
        Timestamp::from_millis(self.owned_since.load(Ordering::Acquire))
    }

    /// Whether a change recorded at this time is known to be published. A previous owner may have
    /// crashed between commit and publish.
    pub(crate) fn has_published(&self, recorded_at: Timestamp) -> bool {
        recorded_at.millis() > self.owned_since.load(Ordering::Acquire)
    }

    /// Drops the in-memory state after another node takes the shard over. Busy actors finish and
    /// their commands are rejected. The next pass removes them.
    pub(crate) fn unload(self: &Arc<Self>) {
        self.recovered_term_plus_one.store(0, Ordering::Release);
        self.has_served.store(false, Ordering::Release);

        self.volatile_records.lock().clear();
        self.last_heartbeats.clear();
        self.reset_latest_values();
        self.sweeps.clear();
        self.dedup.clear();
        self.lists.clear_cache();
        *self.index.write() = Index::default();
        *self.alarms.lock() = Alarms::new(self.common.clock.tick());
        *self.failures.lock() = FailureTable::default();

        for slot in self.slots_after(None, usize::MAX) {
            self.untrack(&slot);
            let worker = {
                let mut gate = slot.gate.lock();
                if matches!(gate.mode, GateMode::BackingOff | GateMode::Quarantined) {
                    gate.mode = GateMode::Open;
                }
                gate.awake.as_ref().map(|awake| awake.id())
            };
            match worker {
                Some(Some(actor)) => self.sleep_if_idle(&slot, actor, None),
                // A transient task exits without being stopped.
                Some(None) => {},
                None => self.remove_if_unused(&slot),
            }
        }

        self.common.owner_changes.send_modify(|count| *count += 1);
    }

    /// Whether this node has no owner state for the shard.
    pub(crate) fn is_unloaded(&self) -> bool {
        self.recovered_term_plus_one.load(Ordering::Acquire) == 0
            && self.slot_table.read().is_empty()
    }
}
