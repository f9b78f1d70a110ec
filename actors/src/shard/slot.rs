//! The slot: the compact in-memory record of a client, kept even while its actor sleeps.
//!
//! With a million devices, slots set the minimum memory use, so they hold only numbers. Heartbeats
//! and presence reads access them without waking an actor. The gate tracks under one small lock
//! whether an actor is awake, so a command is never sent to an actor that is about to sleep: an
//! actor may stop only while the in-flight count is zero, and the count is incremented under the
//! same lock as the send.

use std::{
    collections::VecDeque,
    sync::{
        Arc,
        atomic::{AtomicU8, AtomicU32, AtomicU64, Ordering},
    },
    time::Duration,
};

use parking_lot::Mutex;
use ractor::{ActorId, ActorRef};
use umbel_core::{
    device::{DeviceRecord, Kind, Link, Presence},
    ids::{ClientId, SessionEpoch},
    time::Tick,
};

use crate::{
    bookkeeping::{
        admission::PoolPermit, gateway_counts::ClientEntry, incarnations::NO_INCARNATION,
        presence_counts::CensusBucket,
    },
    configurations::state,
    device::Command,
    gateway::digest::Digest,
    model::Refused,
};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum GateMode {
    /// Accepts commands. The actor is awake or will be woken.
    Open,
    /// The actor failed and is in restart backoff.
    BackingOff,
    /// The actor failed too often.
    Quarantined,
    /// The slot was removed from the table. Its holder must look it up again.
    Removed,
}

/// Processes the commands of a device.
pub(crate) enum Worker {
    /// The device's actor, which caches shadows.
    Actor(ActorRef<Command>),
    /// A transient task that exits when its queue is empty. Connects and disconnects have no state
    /// that would justify an actor.
    Task(VecDeque<Command>),
}

/// A device that is processing commands or has cached state.
pub(crate) struct Awake {
    pub(crate) worker: Worker,
    pub(crate) last_used: Tick,
    /// Whether the actor is in the idle queue.
    pub(crate) is_queued: bool,
    /// Permit from the limit on awake actors.
    pub(crate) permit: PoolPermit,
}

impl Awake {
    /// Returns the actor's ID, or `None` for a transient task.
    pub(crate) fn id(&self) -> Option<ActorId> {
        match &self.worker {
            Worker::Actor(actor) => Some(actor.get_id()),
            Worker::Task(_) => None,
        }
    }
}

/// Controls the admission of commands and when the actor may sleep.
pub(crate) struct Gate {
    pub(crate) awake: Option<Box<Awake>>,
    /// Commands sent and not yet completed.
    pub(crate) in_flight: u32,
    /// In-flight commands that are requests, which are limited per device.
    pub(crate) requests_in_flight: u8,
    pub(crate) mode: GateMode,
}

impl Gate {
    /// Checks whether a command is admitted. `Ok(false)` means that the slot was removed and must
    /// be looked up again.
    pub(crate) fn check(&self, is_request: bool, requests_max: u8) -> Result<bool, Refused> {
        match self.mode {
            GateMode::Open if is_request && self.requests_in_flight >= requests_max => {
                Err(Refused::TooManyInFlight)
            },
            GateMode::Open => Ok(true),
            GateMode::BackingOff => Err(Refused::Restarting),
            GateMode::Quarantined => Err(Refused::Quarantined),
            GateMode::Removed => Ok(false),
        }
    }

    pub(crate) fn enter(&mut self, is_request: bool) {
        self.in_flight += 1;
        self.requests_in_flight += u8::from(is_request);
    }

    pub(crate) fn leave(&mut self, is_request: bool) {
        self.in_flight = self.in_flight.saturating_sub(1);
        self.requests_in_flight = self.requests_in_flight.saturating_sub(u8::from(is_request));
    }

    fn is_awake(&self, actor: ActorId) -> bool {
        let awake = self.awake.as_ref();
        awake.is_some_and(|awake| awake.id() == Some(actor))
    }

    pub(crate) fn is_idle(&self, actor: ActorId) -> bool {
        self.in_flight == 0 && self.is_awake(actor)
    }
}

/// Compact in-memory record of a client.
pub(crate) struct Slot {
    id: ClientId,
    pub(crate) gate: Mutex<Gate>,
    last_seen: AtomicU64,
    /// Epoch of the connection on which the client is online, or 0.
    online_epoch: AtomicU64,
    /// Interned ID of the gateway incarnation that holds the connection.
    incarnation_id: AtomicU32,
    /// Heartbeat timeout in seconds. 0 unless the device's presence depends only on heartbeats.
    heartbeat_timeout_secs: AtomicU32,
    presence: AtomicU8,
    flags: AtomicU8,
    /// Sync state of the device's configuration.
    configuration_state: state::AtomicSyncState,
}

/// There is a stored record of this client.
const STORED: u8 = 1;
/// The client is a device, not an application.
const DEVICE: u8 = 2;
/// The outcome of its last write is unknown.
const IN_DOUBT: u8 = 4;
/// The next heartbeat changes the record, even if the device is online.
const RECORDS_HEARTBEAT: u8 = 8;

impl Slot {
    pub(crate) fn new(id: ClientId) -> Arc<Self> {
        let gate = Gate {
            awake: None,
            in_flight: 0,
            requests_in_flight: 0,
            mode: GateMode::Open,
        };

        Arc::new(Self {
            id,
            gate: Mutex::new(gate),
            last_seen: AtomicU64::new(0),
            online_epoch: AtomicU64::new(0),
            incarnation_id: AtomicU32::new(NO_INCARNATION),
            heartbeat_timeout_secs: AtomicU32::new(0),
            presence: AtomicU8::new(0),
            flags: AtomicU8::new(0),
            configuration_state: state::AtomicSyncState::default(),
        })
    }

    pub(crate) fn id(&self) -> &ClientId {
        &self.id
    }

    /// Records activity with a single store, because every heartbeat takes this path.
    pub(crate) fn touch(&self, now: Tick) {
        self.last_seen.store(now.millis().max(1), Ordering::Relaxed);
    }

    /// Records a heartbeat of a connectionless device. Returns `true` if the device is already
    /// online, so that nothing else is needed.
    ///
    /// Stores the time, then loads the presence. The code that marks a device offline does the
    /// reverse, so at least one side sees the other's write.
    pub(crate) fn record_heartbeat(&self, now: Tick) -> bool {
        self.last_seen.store(now.millis().max(1), Ordering::SeqCst);
        self.is_device()
            && decode_presence(self.presence.load(Ordering::SeqCst)) == Presence::Online
    }

    /// See [`DeviceRecord::must_record_heartbeat`].
    pub(crate) fn must_record_heartbeat(&self) -> bool {
        self.has_flag(RECORDS_HEARTBEAT)
    }

    /// Sets or clears the heartbeat timeout. Returns `true` if the caller must schedule a check for
    /// it.
    pub(crate) fn set_heartbeat_timeout(&self, timeout: Option<Duration>) -> bool {
        let seconds = timeout.map_or(0, |timeout| timeout.as_millis().div_ceil(1000));
        let seconds = u32::try_from(seconds).unwrap_or(u32::MAX);
        let previous_seconds = self.heartbeat_timeout_secs.swap(seconds, Ordering::AcqRel);
        seconds > 0 && seconds != previous_seconds
    }

    pub(crate) fn heartbeat_timeout(&self) -> Option<Duration> {
        let seconds = self.heartbeat_timeout_secs.load(Ordering::Acquire);
        (seconds > 0).then(|| Duration::from_secs(seconds.into()))
    }

    /// Records activity reported by another node, unless later activity is known.
    pub(crate) fn merge_activity(&self, at: Tick) {
        self.last_seen
            .fetch_max(at.millis().max(1), Ordering::Relaxed);
    }

    /// Returns the time of the last activity seen by this process.
    pub(crate) fn last_seen(&self) -> Option<Tick> {
        let millis = self.last_seen.load(Ordering::SeqCst);
        (millis > 0).then(|| Tick::from_millis(millis))
    }

    pub(crate) fn presence(&self) -> Presence {
        decode_presence(self.presence.load(Ordering::Acquire))
    }

    pub(crate) fn is_stored(&self) -> bool {
        self.has_flag(STORED)
    }

    pub(crate) fn is_device(&self) -> bool {
        self.has_flag(DEVICE)
    }

    /// Returns the interned ID of the gateway incarnation that holds, or may hold, the connection.
    pub(crate) fn incarnation_id(&self) -> u32 {
        self.incarnation_id.load(Ordering::Acquire)
    }

    /// Returns the client's entry in its gateway's count. The digest of a client that is not online
    /// matches no gateway's digest.
    pub(crate) fn client_entry(&self) -> ClientEntry {
        let epoch = SessionEpoch(self.online_epoch.load(Ordering::Acquire));
        (
            self.incarnation_id(),
            Digest::for_connection(&self.id, epoch),
        )
    }

    /// Whether the client is certainly online with this epoch. If not, the caller must consult the
    /// full record.
    pub(crate) fn is_online_as(&self, epoch: SessionEpoch) -> bool {
        self.online_epoch() == Some(epoch)
    }

    /// Returns the epoch with which the client is certainly online.
    pub(crate) fn online_epoch(&self) -> Option<SessionEpoch> {
        let epoch = self.online_epoch.load(Ordering::Acquire);
        (epoch != 0 && !self.is_in_doubt()).then_some(SessionEpoch(epoch))
    }

    pub(crate) fn is_in_doubt(&self) -> bool {
        self.has_flag(IN_DOUBT)
    }

    /// Sets whether the outcome of the last write is unknown.
    pub(crate) fn set_in_doubt(&self, is_in_doubt: bool) {
        if is_in_doubt {
            self.flags.fetch_or(IN_DOUBT, Ordering::AcqRel);
        } else {
            self.flags.fetch_and(!IN_DOUBT, Ordering::AcqRel);
        }
    }

    pub(crate) fn configuration_state(&self) -> &state::AtomicSyncState {
        &self.configuration_state
    }

    /// Updates the slot from a committed record. Returns the client's previous census bucket.
    pub(crate) fn update_from(
        &self,
        record: &DeviceRecord,
        incarnation_id: u32,
    ) -> Option<CensusBucket> {
        let previous_bucket = self.census_bucket();
        self.incarnation_id.store(incarnation_id, Ordering::Release);

        let session = record.session.as_ref();
        let online_session = session
            .filter(|session| session.link == Link::Up && record.presence == Presence::Online);
        let epoch = online_session.map_or(0, |session| session.epoch.0);
        self.online_epoch.store(epoch, Ordering::Release);

        let mut flags = STORED;
        if record.kind == Kind::Device {
            flags |= DEVICE;
        }
        if record.must_record_heartbeat() {
            flags |= RECORDS_HEARTBEAT;
        }
        self.presence
            .store(encode_presence(record.presence), Ordering::SeqCst);
        self.flags.store(flags, Ordering::Release);
        previous_bucket
    }

    /// Resets the slot after its record is removed. Returns the client's previous census bucket.
    pub(crate) fn clear(&self) -> Option<CensusBucket> {
        let previous_bucket = self.census_bucket();
        self.incarnation_id.store(NO_INCARNATION, Ordering::Release);
        self.online_epoch.store(0, Ordering::Release);
        self.heartbeat_timeout_secs.store(0, Ordering::Release);
        self.presence.store(0, Ordering::Release);
        self.flags.store(0, Ordering::Release);
        previous_bucket
    }

    /// Ends the restart backoff.
    pub(crate) fn end_backoff(&self) {
        let mut gate = self.gate.lock();
        if gate.mode == GateMode::BackingOff {
            gate.mode = GateMode::Open;
        }
    }

    /// Takes the worker out of the gate if it is `actor`. The caller must drop it outside the
    /// gate's lock, because commands left in the mailbox lock the gate to release their permits.
    pub(crate) fn take_awake(&self, actor: ActorId) -> Option<Box<Awake>> {
        let mut gate = self.gate.lock();
        if gate.is_awake(actor) {
            gate.awake.take()
        } else {
            None
        }
    }

    pub(crate) fn census_bucket(&self) -> Option<CensusBucket> {
        self.is_stored()
            .then(|| (self.is_device(), self.presence()))
    }

    fn has_flag(&self, flag: u8) -> bool {
        self.flags.load(Ordering::Acquire) & flag != 0
    }
}

const fn encode_presence(presence: Presence) -> u8 {
    match presence {
        Presence::Never => 0,
        Presence::Online => 1,
        Presence::Stale => 2,
        Presence::Offline => 3,
    }
}

const fn decode_presence(number: u8) -> Presence {
    match number {
        1 => Presence::Online,
        2 => Presence::Stale,
        3 => Presence::Offline,
        _ => Presence::Never,
    }
}
