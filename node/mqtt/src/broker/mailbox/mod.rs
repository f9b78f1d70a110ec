//! Session state that other tasks share: the queue, the subscriptions and the current connection.
//!
//! A clean session has one mailbox, on the gateway. A durable session has one on the shard owner
//! (`home`), backed by rows in storage. While its client is connected, it also has a proxy on the
//! gateway (`window`), which buffers pushed messages until the client acknowledges them.
//!
//! # Locks
//! The lock order is: session tables, durable session, proxy, then the router and the retained
//! index. Never lock a mailbox while holding the router's lock. A publish collects its receivers
//! first.

mod capacity;
mod delivered;
mod eviction;
mod reauthorize;
mod remainder;
mod state;
mod summary;
mod table;

use std::{
    collections::BTreeMap,
    net::SocketAddr,
    num::{NonZeroU16, NonZeroU32},
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU16, AtomicU64, Ordering},
    },
    task::Waker,
};

use parking_lot::Mutex;
use tokio::sync::oneshot;
use umbel_core::{
    device::Kind,
    ids::{ClientId, DeviceId, SessionEpoch, ShardId, Term},
    message::Qos,
    policy::Compiled,
    time::Timestamp,
    topic::Filter,
};
use umbel_storage::ProposeError;

pub(crate) use self::{
    delivered::EnqueueResult,
    eviction::Eviction,
    remainder::{DetachedConnection, EndedSession},
    summary::{LinkProgress, ShardSummary, StateGuard, Summaries},
    table::{Mailboxes, StripeGuard},
};
use crate::peer::ListenerId;

use super::{
    common::Common,
    connections::{IndexEntry, ProxyLink},
    delivery::{Delivery, QueueLimits, cost},
    outbound::{OfferResult, Outbound, RemainingRows, Undelivered},
    peers::home::PacketLimit,
    sessions::{AttachedProxy, Backfill, SubscriptionRows, UncommittedSubscriptions},
    ticket::Pending,
};

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Options {
    pub(crate) qos: Qos,
    pub(crate) no_local: bool,
    pub(crate) retain_as_published: bool,
    pub(crate) id: Option<NonZeroU32>,
}

/// The part of a session that a mailbox represents.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Role {
    /// A whole session that ends with its connection.
    Clean,
    /// The gateway's part of a durable session.
    Proxy,
    /// The shard owner's part of a durable session.
    Durable,
}

/// A connection, as operators see it.
#[derive(Debug)]
pub(crate) struct ConnectionInfo {
    /// Shared with the connection's task, which reauthorizes with it.
    pub(crate) certificates: Option<Arc<[rustls::pki_types::CertificateDer<'static>]>>,
    pub(crate) kind: Kind,
    pub(crate) protocol: u8,
    pub(crate) clean_start: bool,
    pub(crate) expiry_seconds: u32,
    pub(crate) keep_alive_seconds: u16,
    pub(crate) address: SocketAddr,
    pub(crate) server_address: Option<SocketAddr>,
    pub(crate) listener: ListenerId,
    pub(crate) principal: Arc<str>,
    pub(crate) device: Option<DeviceId>,
    pub(crate) is_attached: bool,
    pub(crate) _index_entry: IndexEntry,
    pub(crate) connected_at: Timestamp,
    /// Maximum number of unacknowledged messages to the client.
    pub(crate) window: u16,
    pub(crate) packet_limit: Option<PacketLimit>,
}

/// An inbound QoS 2 message whose packet identifier is still in use.
#[derive(Clone, Debug)]
pub(crate) enum Inbound {
    /// The message's effect or its identifier is being committed. PUBREC waits for this.
    Committing(Pending),
    /// PUBREC may be sent; PUBREL is awaited.
    Received,
}

#[derive(Debug)]
pub(crate) struct Mailbox {
    client: ClientId,
    summary: Arc<ShardSummary>,
    role: Role,
    /// Durable session only: the term in which this node loaded it. It writes in no other term.
    term: Term,
    /// Durable session only: the epoch in which it began, if known.
    start_epoch: SessionEpoch,
    /// Epoch of the current connection. Older connections must close.
    epoch: AtomicU64,
    connected: AtomicBool,
    /// Queued and in-flight messages fill the client's receive window. A hint, see
    /// [`Self::readiness`].
    busy: AtomicBool,
    /// The session has ended permanently, as opposed to moving to another owner.
    is_terminated: AtomicBool,
    /// The client's policies changed, so the connection must be reauthorized.
    needs_reauthorization: AtomicBool,
    /// Shared QoS 2 rows that are uncommitted, or that committed after the session ended and lack
    /// their unsent flag.
    unsettled_rows: AtomicU16,
    state: Mutex<State>,
}

/// The state under a mailbox's lock. Rarely used parts are boxed, because most sessions are idle.
#[derive(Debug)]
pub(crate) struct State {
    /// The session has ended or moved. Nothing may be added.
    pub(crate) ended: bool,
    /// Proxy only: the durable session may have more messages in storage.
    pub(crate) needs_refill: bool,
    /// Durable session only: storage is being read for a remote proxy.
    pub(crate) is_reading_storage: bool,
    /// Proxy only: the link to the durable session.
    pub(crate) link: Option<Box<ProxyLink>>,
    /// Durable session only: the attached proxy, while the client is connected.
    pub(crate) attached_proxy: Option<Box<AttachedProxy>>,
    pub(crate) eviction: Option<Eviction>,
    /// Dropped once the connection has read the input that was pending when this was set.
    pub(crate) catch_up_signal: Option<oneshot::Sender<()>>,
    pub(crate) waker: Option<Waker>,
    /// Maximum number of unacknowledged messages to the client. 0 while offline.
    pub(crate) window: u16,
    /// Sorted by filter.
    pub(crate) subscriptions: Vec<(Filter, Options)>,
    /// Durable session only.
    pub(crate) subscription_rows: SubscriptionRows,
    pub(crate) uncommitted_subscriptions: Option<Box<UncommittedSubscriptions>>,
    pub(crate) inbound: BTreeMap<NonZeroU16, Inbound>,
    pub(crate) connection: Option<Box<ConnectionInfo>>,
    /// The client's last known policy. A durable session may have only its receive rules, or none.
    pub(crate) policy: Option<Arc<Compiled>>,
    pub(crate) backfill: Option<Box<Backfill>>,
    outbound: Option<Box<Outbound>>,
    next_sequence: u64,
}

impl Mailbox {
    /// Creates the mailbox of a connection: a clean session or a proxy.
    pub(crate) fn connected(
        client: ClientId,
        summary: Arc<ShardSummary>,
        role: Role,
        epoch: SessionEpoch,
    ) -> Self {
        Self {
            epoch: AtomicU64::new(epoch.0),
            ..Self::new(client, summary, role, 1)
        }
    }

    /// Creates an offline durable session whose sequence numbers start at `first_sequence`.
    pub(crate) fn durable(
        client: ClientId,
        summary: Arc<ShardSummary>,
        term: Term,
        start_epoch: SessionEpoch,
        first_sequence: u64,
    ) -> Self {
        Self {
            term,
            start_epoch,
            ..Self::new(client, summary, Role::Durable, first_sequence)
        }
    }

    fn new(client: ClientId, summary: Arc<ShardSummary>, role: Role, first_sequence: u64) -> Self {
        Self {
            client,
            summary,
            role,
            term: Term::default(),
            start_epoch: SessionEpoch::default(),
            epoch: AtomicU64::new(0),
            connected: AtomicBool::new(false),
            busy: AtomicBool::new(false),
            is_terminated: AtomicBool::new(false),
            needs_reauthorization: AtomicBool::new(false),
            unsettled_rows: AtomicU16::new(0),
            state: Mutex::new(State {
                ended: false,
                needs_refill: false,
                is_reading_storage: false,
                link: None,
                attached_proxy: None,
                eviction: None,
                catch_up_signal: None,
                waker: None,
                window: 0,
                subscriptions: Vec::new(),
                subscription_rows: SubscriptionRows::default(),
                uncommitted_subscriptions: None,
                inbound: BTreeMap::new(),
                connection: None,
                policy: None,
                backfill: None,
                outbound: None,
                next_sequence: first_sequence.max(1),
            }),
        }
    }

    pub(crate) const fn client(&self) -> &ClientId {
        &self.client
    }

    pub(crate) fn shard(&self) -> ShardId {
        self.summary.shard
    }

    pub(crate) const fn term(&self) -> Term {
        self.term
    }

    /// Returns the epoch in which the durable session began, or the lowest epoch if unknown.
    pub(crate) const fn start_epoch(&self) -> SessionEpoch {
        self.start_epoch
    }

    pub(crate) const fn is_durable(&self) -> bool {
        matches!(self.role, Role::Durable)
    }

    pub(crate) const fn is_proxy(&self) -> bool {
        matches!(self.role, Role::Proxy)
    }

    /// Returns the epoch of the current connection.
    pub(crate) fn epoch(&self) -> SessionEpoch {
        SessionEpoch(self.epoch.load(Ordering::Acquire))
    }

    /// Returns whether the client is connected. The result may be outdated immediately.
    pub(crate) fn is_connected(&self) -> bool {
        self.connected.load(Ordering::Acquire)
    }

    /// Locks the state if `epoch` is the current connection and the session has not ended.
    pub(crate) fn lock_as(&self, epoch: SessionEpoch) -> Option<StateGuard<'_>> {
        let state = self.lock();
        (self.epoch() == epoch && !state.ended).then_some(state)
    }

    /// Makes a connection current. In-flight messages of the previous one are dropped here, and the
    /// durable session pushes them again.
    pub(crate) fn attach(
        &self,
        state: &mut State,
        epoch: SessionEpoch,
        connection: Box<ConnectionInfo>,
    ) {
        self.epoch.store(epoch.0, Ordering::Release);
        self.connected.store(true, Ordering::Release);

        state.outbound = None;
        state.next_sequence = 1;
        state.backfill = None;
        state.link = None;
        state.needs_refill = false;
        state.eviction = None;
        state.window = connection.window;
        state.connection = Some(connection);

        self.update_busy(state);
        state.wake();
    }

    /// Detaches the connection of this epoch. Returns its undelivered messages and the state to
    /// report to the durable session, or `None` if it was superseded.
    pub(crate) fn detach(&self, epoch: SessionEpoch) -> Option<DetachedConnection> {
        let mut state = self.lock_as(epoch)?;
        self.connected.store(false, Ordering::Release);
        state.ended = true;
        state.connection = None;
        state.waker = None;
        state.inbound = BTreeMap::new();
        state.backfill = None;

        let outbound = state.outbound.take();
        let outbound = outbound.map_or_else(Outbound::default, |outbound| *outbound);
        let highest_sent = outbound.highest_sent();
        let waiting_qos0 = outbound.waiting().1;
        let mut undelivered = outbound.into_undelivered();
        if self.is_proxy() {
            undelivered.lost_count = waiting_qos0; // The durable session still has the others.
        }

        Some(DetachedConnection {
            undelivered,
            highest_sent,
            link: state.link.take(),
        })
    }

    /// Makes `epoch` the current connection.
    pub(crate) fn set_epoch(&self, epoch: SessionEpoch) {
        self.epoch.store(epoch.0, Ordering::Release);
    }

    /// Attaches a proxy to this durable session.
    pub(crate) fn attach_proxy(&self, state: &mut State, proxy: Box<AttachedProxy>) {
        self.connected.store(true, Ordering::Release);
        state.window = proxy.window();
        state.attached_proxy = Some(proxy);
        self.update_busy(state);
    }

    /// Detaches the proxy. In-flight messages will be pushed again. `highest_sent` is the highest sequence
    /// number sent to the client, if known. Returns the number of lost messages.
    pub(crate) fn detach_proxy(&self, state: &mut State, highest_sent: Option<u64>) -> usize {
        self.connected.store(false, Ordering::Release);
        state.attached_proxy = None;
        state.window = 0;
        state.policy = None;
        self.busy.store(false, Ordering::Release);

        let lost_count = state
            .outbound
            .as_mut()
            .map_or(0, |outbound| outbound.detach(highest_sent));
        state.shrink_if_idle();
        lost_count
    }

    /// Ends the session. Returns its subscriptions, to be removed from the router, and its
    /// memory-only messages. An open connection notices on its next poll.
    pub(crate) fn end(&self, superseded_by: Option<SessionEpoch>) -> EndedSession {
        let mut state = self.lock();
        state.ended = true;
        self.connected.store(false, Ordering::Release);
        if let Some(epoch) = superseded_by {
            self.epoch.store(epoch.0, Ordering::Release);
        }

        let outbound = state.outbound.take();
        let rows = outbound
            .as_ref()
            .map_or_else(RemainingRows::default, |outbound| outbound.remaining_rows());
        let outbound = outbound.filter(|_| self.role == Role::Clean);

        state.inbound = BTreeMap::new();
        state.backfill = None;
        state.connection = None;
        state.attached_proxy = None;
        state.link = None;
        state.wake();

        EndedSession {
            subscriptions: std::mem::take(&mut state.subscriptions),
            rows,
            undelivered: outbound
                .map_or_else(Undelivered::default, |outbound| outbound.into_undelivered()),
        }
    }

    pub(crate) fn has_unsettled_rows(&self) -> bool {
        self.unsettled_rows.load(Ordering::Acquire) > 0
    }

    pub(crate) fn add_unsettled_row(&self) {
        self.unsettled_rows.fetch_add(1, Ordering::AcqRel);
    }

    pub(crate) fn remove_unsettled_row(&self) {
        self.unsettled_rows.fetch_sub(1, Ordering::AcqRel);
    }

    /// Evicts the connection if it has this or an older epoch.
    pub(crate) fn evict(&self, epoch: SessionEpoch, eviction: Eviction) -> bool {
        let mut state = self.lock();
        if self.epoch() > epoch || state.connection.is_none() {
            return false;
        }
        state.eviction = Some(eviction);
        state.wake();
        true
    }

    /// Asks the connection of this epoch to read its pending input. The receiver resolves, with an
    /// error, when it has.
    pub(crate) fn request_catch_up(&self, epoch: SessionEpoch) -> Option<oneshot::Receiver<()>> {
        let (sender, receiver) = oneshot::channel();
        let mut state = self.lock();
        if self.epoch() != epoch || state.connection.is_none() {
            return None;
        }
        state.catch_up_signal = Some(sender);
        state.wake();
        Some(receiver)
    }

    /// Queues a message for the client.
    pub(crate) fn deliver(&self, delivery: Delivery, common: &Common) -> EnqueueResult {
        let mut state = self.lock();
        if let Some(pending) = state.take_backfill_duplicate(&delivery) {
            return EnqueueResult::Duplicate(pending);
        }
        let should_record = state.backfill.is_some() && delivery.share.is_none();
        let message = should_record.then(|| Arc::clone(&delivery.message));
        let result = self.enqueue(&mut state, delivery, common);
        if let Some(message) = message.filter(|_| result.is_accepted()) {
            state.record_live(&message);
        }
        result
    }

    /// Like [`Self::deliver`], without deduplication against retained messages.
    pub(crate) fn enqueue(
        &self,
        state: &mut State,
        delivery: Delivery,
        common: &Common,
    ) -> EnqueueResult {
        let limits = &common.queue_limits;
        if state.ended {
            return EnqueueResult::Absent;
        }
        let connected = state.connection.is_some() || state.attached_proxy.is_some();
        let is_durable = self.is_durable() && delivery.qos > Qos::AtMostOnce;
        if !connected && !is_durable {
            return EnqueueResult::Absent;
        }

        let size = cost(&delivery.message);
        let result = if is_durable && delivery.lease().is_some() {
            if !connected {
                return EnqueueResult::Absent;
            }
            state
                .outbound()
                .offer_leased(delivery, self.epoch(), limits)
        } else if is_durable {
            state.outbound().offer_durable(delivery, limits, connected)
        } else {
            let has_rows = self.role != Role::Clean;
            state.outbound().offer(delivery, limits, has_rows)
        };
        state
            .outbound()
            .report_evicted(&self.client, &common.resends);
        self.update_busy(state);

        match result {
            OfferResult::Queued => {
                state.wake();
                EnqueueResult::Queued {
                    dropped: 0,
                    expired: 0,
                }
            },
            OfferResult::QueuedInsteadOf { dropped, expired } => {
                state.wake();
                EnqueueResult::Queued { dropped, expired }
            },
            OfferResult::ToStore(sequence) => EnqueueResult::ToStore {
                sequence,
                cost: size,
            },
            OfferResult::Full => EnqueueResult::Full,
        }
    }

    /// Returns whether the queue can accept the message.
    pub(crate) fn has_capacity(
        &self,
        state: &mut State,
        delivery: &Delivery,
        limits: &QueueLimits,
    ) -> bool {
        let is_durable = self.is_durable() && delivery.qos > Qos::AtMostOnce;
        state
            .outbound()
            .has_capacity(cost(&delivery.message), limits, is_durable)
    }

    /// Records the commit outcome of a message's row. If it is unknown, the message counts as
    /// acknowledged and the caller must delete the row. Returns false if the session has ended and
    /// the row is orphaned.
    pub(crate) fn settle(
        &self,
        sequence: u64,
        cost_bytes: usize,
        outcome: Result<(), ProposeError>,
    ) -> bool {
        let mut state = self.lock();
        if state.ended {
            return false;
        }

        let outbound = state.outbound();
        outbound.settle(sequence, cost_bytes, outcome.is_ok());
        if outcome == Err(ProposeError::Unknown) {
            // The row is not counted, so reading it would displace one that is.
            outbound.begin_delete(sequence);
        }

        state.shrink_if_idle();
        self.update_busy(&state);
        state.wake();
        true
    }
}
