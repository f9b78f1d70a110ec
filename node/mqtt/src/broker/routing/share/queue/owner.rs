//! The task that owns a queue. It handles one request at a time, and has one commit in flight.

use std::{
    collections::{BTreeMap, VecDeque},
    future::pending,
    sync::{Arc, Weak, atomic::Ordering},
    time::Duration,
};

use parking_lot::Mutex;
use tokio::{
    sync::{mpsc, oneshot},
    time::{Instant, sleep_until},
};
use umbel_core::{
    ids::{NodeId, Term},
    message::Message,
    share::{QueueCounters, QueueSize, QueueStatus},
    supervision::critical,
    time::Timestamp,
};
use umbel_storage::ProposeError;

use super::{
    Handle, INBOX_MAX, Published,
    commit::Commit,
    dispatch::Consumers,
    leases::{Fate, Leases},
    route::QueueRoute,
    store::{Header, QueueStore, decode},
};
use crate::broker::{
    metrics::DropReason,
    peers::groups::{Command, Fetch, GroupResponse, Section},
    receipts::Origin,
    routing::Routing,
    rows,
};

/// Interval of the checks of a queue that has consumers or a backlog.
const ACTIVE_INTERVAL: Duration = Duration::from_millis(100);
const IDLE_INTERVAL: Duration = Duration::from_secs(10);
/// Above this many queues, a backlog without consumers is checked less often.
const QUEUES_PER_INTERVAL: usize = 100;
/// Time for which a queue that is not configured outlives its last persistent member.
const RETENTION: Duration = Duration::from_hours(1);
/// Size of the messages that wait for their commit.
const STAGED_BYTES_MAX: usize = 32 * 1024 * 1024;
/// The queues without a size limit of their own share this multiple of the default limit.
const SHARED_BUDGET_FACTOR: u64 = 8;
/// Requests that are handled between two rounds of deliveries.
const REQUESTS_PER_ROUND: usize = 1_024;
/// Rows that one check for expired messages reads.
const EXPIRY_PAGE: usize = 256;

/// An error means that nothing was done. Dropping the responder leaves the outcome unknown.
pub(super) type Responder = oneshot::Sender<Result<GroupResponse, String>>;

pub(super) enum Request {
    Append(Origin, Arc<Message>, Responder),
    /// The sender is dropped when the queue has seen the request.
    Fetch(NodeId, Fetch, Responder, oneshot::Sender<()>),
    Command(Command, Responder),
    Loss {
        is_rejected: bool,
    },
}

/// The messages that are accepted and not yet committed.
#[derive(Default)]
pub(super) struct Staged {
    /// Those that no commit has taken.
    pub(super) rows: VecDeque<(Origin, Vec<u8>)>,
    pub(super) bytes: usize,
    /// A message has several responders if it was retried meanwhile.
    pub(super) responders: BTreeMap<Origin, Vec<Responder>>,
}

/// The first message of the backlog.
#[derive(Clone, Copy)]
struct Oldest {
    sequence: u64,
    received_at: Timestamp,
    expires_at: Option<Timestamp>,
}

pub(super) struct QueueOwner {
    routing: Weak<Routing>,
    pub(super) store: QueueStore,
    /// The term in which the shard was loaded. The queue writes in no other.
    pub(super) term: Term,
    /// The committed state.
    pub(super) header: Header,
    pub(super) is_stored: bool,
    /// Ahead of the header's counters.
    pub(super) counters: QueueCounters,
    pub(super) staged: Staged,
    pub(super) commands: VecDeque<(Command, Option<Responder>)>,
    pub(super) leases: Leases,
    pub(super) consumers: Consumers,
    pub(super) commit: Option<Commit>,
    /// The time of the next commit for deletions and counters, if no other comes first.
    pub(super) commit_at: Option<Instant>,
    /// After a failed commit, only publishers and operators cause another before this time.
    pub(super) retry_at: Instant,
    route: Option<QueueRoute>,
    oldest: Option<Oldest>,
    orphaned_since: Option<Instant>,
    check_at: Instant,
    /// This queue's part of the shared budget.
    shared_bytes: u64,
    published: Arc<Mutex<Published>>,
}

enum Event {
    Requests,
    Committed(Result<(), ProposeError>),
    Timer,
}

impl QueueOwner {
    pub(super) fn spawn(
        routing: &Routing,
        store: QueueStore,
        term: Term,
        stored: Option<Header>,
    ) -> Handle {
        let (inbox, requests) = mpsc::channel(INBOX_MAX);
        let handle = Handle {
            shard: store.shard,
            inbox,
            published: Arc::default(),
        };

        let is_stored = stored.is_some();
        let header = stored.unwrap_or_else(|| Header::new(routing.common.now()));
        let mut owner = Self {
            routing: Weak::clone(&routing.weak_self),
            store,
            term,
            is_stored,
            counters: header.counters,
            staged: Staged::default(),
            commands: VecDeque::new(),
            leases: Leases::recovered(&header.bindings, header.next_sequence),
            consumers: Consumers::default(),
            commit: None,
            commit_at: None,
            retry_at: Instant::now(),
            route: None,
            oldest: None,
            orphaned_since: None,
            check_at: Instant::now() + ACTIVE_INTERVAL,
            shared_bytes: 0,
            published: Arc::clone(&handle.published),
            header,
        };
        routing
            .group_queues
            .queue_count
            .fetch_add(1, Ordering::Relaxed);
        owner.update_route(routing);
        owner.read_oldest();
        owner.publish_status(routing);

        tokio::spawn(critical("group_queue", owner.run(requests)));
        handle
    }

    async fn run(mut self, mut inbox: mpsc::Receiver<Request>) {
        let mut requests = Vec::new();
        loop {
            let commit_at = self.commit_at.filter(|_| self.commit.is_none());
            let wake_at = commit_at.map_or(self.check_at, |at| at.min(self.check_at));
            let commit = async {
                match &mut self.commit {
                    Some(commit) => (&mut commit.outcome).await,
                    None => pending().await,
                }
            };
            let event = tokio::select! {
                biased;
                outcome = commit => Event::Committed(outcome),
                _count = inbox.recv_many(&mut requests, REQUESTS_PER_ROUND) => Event::Requests,
                () = sleep_until(wake_at) => Event::Timer,
            };
            let Some(routing) = self.routing.upgrade().filter(|_| !inbox.is_closed()) else {
                return;
            };

            match event {
                Event::Requests => {
                    for request in requests.drain(..) {
                        self.handle(&routing, request);
                    }
                },
                Event::Committed(outcome) => self.end_commit(&routing, outcome),
                Event::Timer => {},
            }
            let is_check_due = Instant::now() >= self.check_at;
            if is_check_due {
                self.check(&routing);
            }

            self.dispatch(&routing);
            self.start_commit(&routing);
            self.publish_status(&routing);
            if is_check_due && self.retire_if_unused(&routing, &inbox) {
                return;
            }
        }
    }

    fn handle(&mut self, routing: &Routing, request: Request) {
        match request {
            Request::Append(origin, message, responder) => {
                self.stage(routing, origin, &message, responder);
            },
            Request::Fetch(node, fetch, responder, _seen) => {
                self.on_fetch(routing, node, fetch, responder);
            },
            Request::Command(command, responder) => {
                self.commands.push_back((command, Some(responder)));
            },
            Request::Loss { is_rejected } => {
                self.counters.rejected += u64::from(is_rejected);
                self.counters.dropped += u64::from(!is_rejected);
                self.counters.last_loss_at = Some(routing.common.now());
            },
        }
        self.check_at = self.check_at.min(Instant::now() + ACTIVE_INTERVAL);
    }

    fn stage(
        &mut self,
        routing: &Routing,
        origin: Origin,
        message: &Message,
        responder: Responder,
    ) {
        if let Some(responders) = self.staged.responders.get_mut(&origin) {
            responders.retain(|responder| !responder.is_closed());
            return responders.push(responder);
        }
        let receipts = &routing.common.receipts;
        if !receipts.sessions(self.store.shard, origin).is_empty() {
            return drop(responder.send(Ok(GroupResponse::Stored)));
        }

        let row = rows::encode_row(message);
        let staged_bytes = self.staged.bytes + row.len();
        if self.used_bytes() + staged_bytes as u64 > self.max_bytes(routing) {
            let must_reject = self.header.options().reject_when_full;
            return drop(responder.send(Ok(GroupResponse::Full { must_reject })));
        }
        if staged_bytes > STAGED_BYTES_MAX {
            return drop(responder.send(Err(ProposeError::Busy.to_string())));
        }

        self.staged.bytes = staged_bytes;
        self.staged.rows.push_back((origin, row));
        self.staged.responders.insert(origin, vec![responder]);
    }

    pub(super) fn update_route(&mut self, routing: &Routing) {
        let route = self.route.take();
        if self.header.options.is_some() {
            self.route =
                Some(route.unwrap_or_else(|| QueueRoute::add(routing, &self.store.filter)));
        }
    }

    const fn used_bytes(&self) -> u64 {
        self.header.backlog.bytes + self.header.dead_letters.bytes
    }

    /// Any client can create groups. Once they have used up their budget, each gets an equal part of it.
    pub(super) fn max_bytes(&self, routing: &Routing) -> u64 {
        let queues = &routing.group_queues;
        let default_limit = routing.common.config.group_bytes_max;
        let budget = default_limit.saturating_mul(SHARED_BUDGET_FACTOR);
        match self.header.options().max_bytes {
            Some(max_bytes) => max_bytes,
            None if queues.shared_bytes.load(Ordering::Relaxed) < budget => default_limit,
            None => default_limit.min(budget / queues.queue_count().max(1) as u64),
        }
    }

    /// Does the work that no request triggers.
    fn check(&mut self, routing: &Routing) {
        let shard = self.store.shard;
        if routing.is_served(&routing.routes.loaded_shards(), shard) {
            self.check_consumers(routing);
            self.expire_oldest(routing);
            self.expire_if_orphaned(routing);
        }

        let slowdown = 1 + routing.group_queues.queue_count() / QUEUES_PER_INTERVAL;
        let interval = if self.consumers.is_active() {
            ACTIVE_INTERVAL
        } else if self.header.backlog.messages > 0 {
            ACTIVE_INTERVAL.saturating_mul(u32::try_from(slowdown).unwrap_or(u32::MAX))
        } else {
            IDLE_INTERVAL
        };
        self.check_at = Instant::now() + interval.min(IDLE_INTERVAL);
    }

    /// Call only while no commit is in flight.
    pub(super) fn read_oldest(&mut self) {
        let after = self.oldest.map_or(0, |oldest| oldest.sequence - 1);
        let Ok(rows) = self.store.scan(Section::Backlog, after, 1) else {
            return;
        };
        if rows.is_empty() {
            // A restore can leave out rows that the header has counted.
            self.header.backlog = QueueSize::default();
        }
        self.oldest = rows.first().and_then(|(sequence, row)| {
            let message: Message = decode(row).ok()?;
            Some(Oldest {
                sequence: *sequence,
                received_at: message.received_at,
                expires_at: message.expires_at,
            })
        });
    }

    pub(super) fn has_oldest_changed(&self, removed: &[u64]) -> bool {
        self.oldest
            .is_none_or(|oldest| removed.contains(&oldest.sequence))
    }

    /// Removes the expired messages at the start of the backlog. Later ones expire at their delivery.
    pub(super) fn expire_oldest(&mut self, routing: &Routing) {
        let now = routing.common.current_moment();
        let is_due = |oldest: &Oldest| {
            oldest.expires_at.is_some_and(|at| at <= now.wall)
                && !self.leases.finished.contains_key(&oldest.sequence)
                && self.leases.holder(oldest.sequence).is_none()
        };
        let Some(oldest) = self.oldest.filter(is_due) else {
            return;
        };

        let rows = self
            .store
            .scan(Section::Backlog, oldest.sequence - 1, EXPIRY_PAGE);
        for (sequence, row) in rows.unwrap_or_default() {
            let is_expired = decode(&row).is_ok_and(|message| now.has_expired(&message));
            if is_expired
                && sequence < self.header.next_sequence
                && self.leases.holder(sequence).is_none()
            {
                self.leases
                    .finish(sequence, Fate::Dropped(DropReason::Expired));
            }
        }
    }

    fn expire_if_orphaned(&mut self, routing: &Routing) {
        let is_orphaned = self.is_stored
            && self.header.options.is_none()
            && routing.routes.table().is_complete()
            && !routing.is_queued(&self.store.filter)
            && !self.consumers.is_active();
        if !is_orphaned {
            self.orphaned_since = None;
            return;
        }

        let orphaned_since = self.orphaned_since.get_or_insert_with(Instant::now);
        if orphaned_since.elapsed() >= RETENTION && self.is_quiet() {
            self.commands.push_back((Command::Delete, None));
        }
    }

    fn is_quiet(&self) -> bool {
        self.commit.is_none() && self.commands.is_empty() && self.staged.responders.is_empty()
    }

    /// Removes a queue that has no rows from the node's table.
    fn retire_if_unused(&self, routing: &Routing, inbox: &mpsc::Receiver<Request>) -> bool {
        if self.is_stored || !self.is_quiet() {
            return false;
        }
        // Requests are sent under this lock, and a closed inbox may have a successor in the table.
        let mut owned = routing.group_queues.owned.lock();
        let is_unused = inbox.is_empty() && !inbox.is_closed();
        if is_unused {
            owned.remove(self.store.filter.as_str());
        }
        is_unused
    }

    pub(super) fn publish_status(&mut self, routing: &Routing) {
        let shared_bytes = match self.header.options().max_bytes {
            Some(_) => 0,
            None => self.used_bytes(),
        };
        self.set_shared_bytes(routing, shared_bytes);

        let status = QueueStatus {
            is_configured: self.header.options.is_some(),
            options: self.header.options(),
            max_bytes: self.max_bytes(routing),
            backlog: self.header.backlog,
            inflight: self.leases.inflight_count() as u64,
            oldest_at: self.oldest.map(|oldest| oldest.received_at),
            dead_letters: self.header.dead_letters,
            counters: self.counters,
        };
        *self.published.lock() = Published {
            status: self.is_stored.then_some(status),
            has_unwritten_changes: self.commit.is_some() || !self.leases.finished.is_empty(),
        };
    }

    fn set_shared_bytes(&mut self, routing: &Routing, bytes: u64) {
        let total = &routing.group_queues.shared_bytes;
        total.fetch_add(bytes.wrapping_sub(self.shared_bytes), Ordering::Relaxed);
        self.shared_bytes = bytes;
    }
}

impl Drop for QueueOwner {
    fn drop(&mut self) {
        if let Some(routing) = self.routing.upgrade() {
            self.set_shared_bytes(&routing, 0);
            routing
                .group_queues
                .queue_count
                .fetch_sub(1, Ordering::Relaxed);
        }
    }
}
