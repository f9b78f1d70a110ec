//! The gateway's reconciliation loop. It reconciles connections when a shard's owner changes,
//! and retries disconnects until they are recorded.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use tokio::{
    sync::watch,
    task::{JoinHandle, JoinSet},
    time::{Instant, sleep, sleep_until, timeout},
};
use tracing::{debug, error};
use umbel_core::{
    backoff::{Backoff, Jitter},
    device::Disconnect,
    ids::{ClientId, NodeId, ShardId, Term},
    supervision::critical,
};
use umbel_storage::{
    nodes::{Boot, Owner, Reachability},
    polling,
};

use super::{
    activity,
    disconnect_rate::STORM_LINGER,
    held_connections, rejections,
    resync_client::{self, clear_recorded},
    rpc::RecordDisconnects,
};
use crate::{
    controllers::frames, relays, router::Inner, rpc::route::Route, streams::checkpoint,
    streams::forwarding, tasks::TaskHandle,
};

/// Poll interval of the loop while a shard or a link is unsettled.
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// Concurrent reconciliation and reporting tasks. They are small, and more would only wait for each
/// other.
const TASKS_MAX: usize = 8;
/// Disconnects per request. A busy owner must commit them and their wills within the timeout.
const DISCONNECT_BATCH_SIZE: usize = 256;
/// The same while connects wait. Full batches would delay them until their windows close.
const STORM_DISCONNECT_BATCH_SIZE: usize = 64;
const STORM_POLL_INTERVAL: Duration = Duration::from_millis(25);
/// Abandoned connects per review request. Each may cause a query back to this gateway.
const REVIEW_BATCH_SIZE: usize = 256;
/// Time after which a peer that has connected has seen that this node is alive.
const LINK_SETTLE_DELAY: Duration = Duration::from_secs(1);
/// Backoff after an incomplete reconciliation. Well within the grace period of clients marked as
/// lost.
const RECONCILE_BACKOFF: Backoff = Backoff {
    first: POLL_INTERVAL,
    max: Duration::from_secs(2),
    jitter: Jitter::None,
};

/// Minimum time between two full lists for the same owner, per listed connection. Each reconnect
/// after a restart requests a list, so a storm would otherwise spend all CPU time on them.
const LIST_INTERVAL_PER_CONNECTION: Duration = Duration::from_millis(2);

/// Time allowed for reporting disconnects at shutdown. A single node with 10,000 connections needs
/// a fraction of it.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(2);
const DRAIN_POLL_INTERVAL: Duration = Duration::from_millis(10);

/// Handle of a gateway's background tasks. Call `shutdown` to stop them gracefully. Dropping the
/// handle also stops them.
pub struct GatewayTasks {
    inner: Arc<Inner>,
    stop: watch::Sender<bool>,
    reconciler_task: JoinHandle<()>,
    _checkpoints: TaskHandle,
    _activity: TaskHandle,
    _rejections: TaskHandle,
    _relays: TaskHandle,
}

impl GatewayTasks {
    pub(crate) fn start(inner: Arc<Inner>) -> Self {
        let (stop, stopped) = watch::channel(false);
        tokio::spawn(critical(
            "report_forwarding",
            forwarding::run(Arc::clone(&inner), stopped.clone()),
        ));
        tokio::spawn(critical(
            "controller_frames",
            frames::run(Arc::clone(&inner), stopped.clone()),
        ));
        let reconciler_task = tokio::spawn(critical(
            "gateway_reconciler",
            run_reconciler(Arc::clone(&inner), stopped),
        ));

        Self {
            _checkpoints: checkpoint::spawn(Arc::clone(&inner)),
            _activity: activity::spawn_reports(Arc::clone(&inner)),
            _rejections: rejections::spawn_notices(Arc::clone(&inner)),
            _relays: relays::checker::spawn(Arc::clone(&inner)),
            inner,
            stop,
            reconciler_task,
        }
    }

    /// Stops the tasks once the owners have all reports and disconnects. Anything left after the
    /// timeout is dropped, and the owners recover as they do after a crash.
    pub async fn shutdown(self) {
        let drained = async {
            while self.inner.gateway.totals().disconnects > 0
                || !self.inner.frame_queue.is_empty()
                || !self.inner.report_queues.is_empty()
            {
                sleep(DRAIN_POLL_INTERVAL).await;
            }
        };
        if timeout(DRAIN_TIMEOUT, drained).await.is_err() {
            debug!("timed out reporting the last disconnects");
        }

        self.stop.send_replace(true);
        if let Err(error) = self.reconciler_task.await {
            error!(error = %error, "the gateway's reconciliation loop failed");
        }
    }
}

/// The owner, term and link generation that a shard was reconciled with.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct ReconcileTarget {
    node: NodeId,
    term: Term,
    link_generation: u64,
}

/// Backoff state after incomplete reconciliations with one owner.
#[derive(Clone, Copy, Debug)]
struct RetryState {
    target: ReconcileTarget,
    failures: u32,
    not_before: Instant,
}

/// State of a peer at the last poll.
struct PeerLinkState {
    reachability: Reachability,
    boot: Option<Boot>,
    /// Number of times the peer has connected to this node.
    inbound_connects: u64,
    /// When to reconcile once more: a peer that has just connected may still act on its earlier
    /// view of this node.
    settles_at: Option<Instant>,
    /// Link generation. Incremented whenever messages may have been lost.
    generation: u64,
}

enum TaskOutcome {
    Reconciled {
        shard: ShardId,
        target: ReconcileTarget,
        is_full: bool,
        is_complete: bool,
    },
    /// Disconnects were sent. The flag is `true` if any was recorded.
    DisconnectsSent(ShardId, bool),
    Reviewed(ShardId),
}

/// State of the reconciliation loop.
struct Reconciler {
    inner: Arc<Inner>,
    tasks: JoinSet<TaskOutcome>,
    /// Shards with a running reconciliation. `reporting` and `reviewing` are the same for
    /// disconnects and reviews.
    reconciling: BTreeSet<ShardId>,
    reporting: BTreeSet<ShardId>,
    reviewing: BTreeSet<ShardId>,
    reconciled: BTreeMap<ShardId, ReconcileTarget>,
    /// Shards that need a full reconciliation, even if their owner is unchanged.
    dirty_shards: BTreeSet<ShardId>,
    /// The earliest time at which a doubt starts each shard's next reconciliation.
    next_full_list_at: BTreeMap<ShardId, Instant>,
    retries: BTreeMap<ShardId, RetryState>,
    links: BTreeMap<NodeId, PeerLinkState>,
    next_report_at: Instant,
    /// The shard whose disconnects are sent first, so that no shard waits for all others.
    first_shard: usize,
    /// In a storm, the time at which each shard sends its incomplete batch of disconnects.
    batch_due_at: BTreeMap<ShardId, Instant>,
    next_anti_entropy_at: Instant,
    anti_entropy_shard: usize,
}

async fn run_reconciler(inner: Arc<Inner>, mut stopped: watch::Receiver<bool>) {
    let now = Instant::now();
    let mut node_changes = inner.nodes.changes();
    let mut owner_changes = inner.fleet.common.owner_changes.subscribe();
    let mut reconciler = Reconciler {
        tasks: JoinSet::new(),
        reconciling: BTreeSet::new(),
        reporting: BTreeSet::new(),
        reviewing: BTreeSet::new(),
        reconciled: BTreeMap::new(),
        dirty_shards: BTreeSet::new(),
        next_full_list_at: BTreeMap::new(),
        retries: BTreeMap::new(),
        links: BTreeMap::new(),
        next_report_at: now,
        first_shard: 0,
        batch_due_at: BTreeMap::new(),
        next_anti_entropy_at: now,
        anti_entropy_shard: 0,
        inner: Arc::clone(&inner),
    };

    while !*stopped.borrow() {
        let next_poll = reconciler.tick();
        tokio::select! {
            () = sleep_until(next_poll) => {},
            Ok(()) = node_changes.changed() => {},
            Ok(()) = owner_changes.changed() => {},
            () = inner.wakeup.notified() => {},
            Some(done) = reconciler.tasks.join_next() => reconciler.on_task_done(done),
            result = stopped.changed() => if result.is_err() { return },
        }
    }
}

impl Reconciler {
    /// Returns the time of the next poll.
    fn tick(&mut self) -> Instant {
        let inner = Arc::clone(&self.inner);
        self.track_links();
        let now = Instant::now();
        self.dirty_shards.append(&mut inner.dirty_shards.lock());
        self.schedule_anti_entropy(now);

        let mut is_settled =
            self.retries.is_empty() && self.links.values().all(|link| link.settles_at.is_none());
        for shard in inner.fleet.shards.iter() {
            if let Some(target) = self.target_for(shard) {
                inner.ownerless.mark_owned(shard.id);
                self.start_reconciliation(shard.id, target, now);
            } else {
                inner.ownerless.mark_ownerless(shard.id, now);
                is_settled = false;
            }
        }

        // A burst of disconnects is sent in consecutive chunks.
        let has_capacity = self.tasks.len() < TASKS_MAX;
        if now >= self.next_report_at
            || (has_capacity && inner.has_disconnects.swap(false, Ordering::AcqRel))
        {
            self.next_report_at = polling::deadline(inner.timing.retry_interval);
            self.report_disconnects(now);
            self.review_abandoned();
            inner.meters.set_totals(inner.gateway.totals());
        }

        if is_settled {
            self.next_report_at
        } else {
            self.next_report_at.min(polling::deadline(POLL_INTERVAL))
        }
    }

    /// Detects reconnects, which may have lost messages, whichever side saw the failure. Peers
    /// consider a paused node gone, while the node itself notices nothing.
    fn track_links(&mut self) {
        let now = Instant::now();
        for peer in self.inner.nodes.peers() {
            let inbound_connects = self.inner.nodes.inbound_connects(peer.node);
            let link = self.links.entry(peer.node).or_insert(PeerLinkState {
                reachability: peer.reachability,
                boot: peer.boot,
                inbound_connects,
                settles_at: None,
                generation: 0,
            });

            let has_reconnected = peer.reachability == Reachability::Connected
                && link.reachability != Reachability::Connected;
            let is_settled = link.settles_at.is_some_and(|at| at <= now);
            if has_reconnected
                || is_settled
                || link.boot != peer.boot
                || link.inbound_connects != inbound_connects
            {
                link.generation += 1;
            }

            if link.inbound_connects != inbound_connects {
                link.settles_at = Some(now + LINK_SETTLE_DELAY);
            } else if is_settled {
                link.settles_at = None;
            }
            link.reachability = peer.reachability;
            link.boot = peer.boot;
            link.inbound_connects = inbound_connects;
        }
    }

    /// Returns the shard's owner, if it is reachable.
    fn target_for(&self, shard: &crate::shard::Shard) -> Option<ReconcileTarget> {
        match self.inner.find_route(shard) {
            Route::Local => Some(ReconcileTarget {
                node: self.inner.node_id,
                // Wait until the shard's records are loaded.
                term: shard.term().ok()?,
                link_generation: 0,
            }),
            Route::Remote(owner) => Some(ReconcileTarget {
                node: owner.node,
                term: owner.term,
                link_generation: self
                    .links
                    .get(&owner.node)
                    .map_or(0, |link| link.generation),
            }),
            Route::Unavailable => None,
        }
    }

    /// Anti-entropy: reconciles each shard periodically, to repair unforeseen inconsistencies.
    fn schedule_anti_entropy(&mut self, now: Instant) {
        let shard_count = self.inner.fleet.shards.len();
        if now < self.next_anti_entropy_at || shard_count == 0 {
            return;
        }
        let interval = self.inner.timing.reconcile_interval;
        self.next_anti_entropy_at = now + interval / u32::try_from(shard_count).unwrap_or(u32::MAX);
        self.anti_entropy_shard = (self.anti_entropy_shard + 1) % shard_count;
        let shard = ShardId(u16::try_from(self.anti_entropy_shard).unwrap_or_default());
        self.dirty_shards.insert(shard);
    }

    fn start_reconciliation(&mut self, shard: ShardId, target: ReconcileTarget, now: Instant) {
        let retry = self.retries.get(&shard);
        let is_list_due = self.dirty_shards.contains(&shard)
            && (retry.is_some()
                || self
                    .next_full_list_at
                    .get(&shard)
                    .is_none_or(|at| *at <= now));
        let is_reconciled = self.reconciled.get(&shard) == Some(&target) && !is_list_due;
        let is_backing_off =
            retry.is_some_and(|retry| retry.target == target && now < retry.not_before);
        if is_reconciled || is_backing_off || self.tasks.len() >= TASKS_MAX {
            return;
        }
        if !self.reconciling.insert(shard) {
            return;
        }

        let inner = Arc::clone(&self.inner);
        let is_full = self.dirty_shards.remove(&shard);
        if is_full {
            let connection_count =
                u32::try_from(inner.gateway.connection_count(shard)).unwrap_or(u32::MAX);
            self.next_full_list_at
                .insert(shard, now + LIST_INTERVAL_PER_CONNECTION * connection_count);
        }

        let owner = Owner {
            node: target.node,
            term: target.term,
        };
        self.tasks.spawn(async move {
            let is_complete = resync_client::reconcile_shard(&inner, shard, owner, is_full).await;
            inner.meters.record_resync(is_complete);
            TaskOutcome::Reconciled {
                shard,
                target,
                is_full,
                is_complete,
            }
        });
    }

    fn schedule_retry(&mut self, shard: ShardId, target: ReconcileTarget, is_full: bool) {
        if is_full {
            self.dirty_shards.insert(shard);
        }
        let previous = self
            .retries
            .get(&shard)
            .filter(|retry| retry.target == target);
        let failures = previous.map_or(0, |retry| retry.failures);
        let retry = RetryState {
            target,
            failures: failures.saturating_add(1),
            not_before: Instant::now() + RECONCILE_BACKOFF.delay(failures, 0),
        };
        self.retries.insert(shard, retry);
    }

    fn report_disconnects(&mut self, now: Instant) {
        let is_storm = self.inner.disconnect_rate.is_storm(now);
        let batch_size = if self.inner.has_connect_backlog() {
            STORM_DISCONNECT_BATCH_SIZE
        } else {
            DISCONNECT_BATCH_SIZE
        };

        for index in (self.first_shard..self.inner.fleet.shards.len()).chain(0..self.first_shard) {
            let shard = ShardId(u16::try_from(index).unwrap_or_default());
            if self.tasks.len() >= TASKS_MAX || self.reporting.contains(&shard) {
                continue;
            }

            if is_storm && (1..batch_size).contains(&self.inner.gateway.disconnect_count(shard)) {
                let due_at = *self.batch_due_at.entry(shard).or_insert(now + STORM_LINGER);
                if now < due_at {
                    // Polling is cheaper than a wake-up for each disconnect, which the flag suppresses.
                    self.inner.has_disconnects.store(true, Ordering::Release);
                    self.next_report_at = self.next_report_at.min(now + STORM_POLL_INTERVAL);
                    continue;
                }
            }
            self.batch_due_at.remove(&shard);

            let disconnects = self.inner.gateway.pending_disconnects(shard, batch_size);
            if !disconnects.is_empty() {
                self.reporting.insert(shard);
                self.first_shard = index + 1;
                let inner = Arc::clone(&self.inner);
                self.tasks.spawn(async move {
                    let is_recorded = send_disconnects(&inner, shard, disconnects).await;
                    TaskOutcome::DisconnectsSent(shard, is_recorded)
                });
            }
        }
    }

    /// Asks the owners to review abandoned connects.
    fn review_abandoned(&mut self) {
        let now = Instant::now();
        let abandon_expiry = self.inner.timing.abandon_expiry;
        for index in 0..self.inner.fleet.shards.len() {
            let shard = ShardId(u16::try_from(index).unwrap_or_default());
            if self.tasks.len() >= TASKS_MAX || self.reviewing.contains(&shard) {
                continue;
            }
            let clients =
                self.inner
                    .gateway
                    .due_for_review(shard, now, abandon_expiry, REVIEW_BATCH_SIZE);
            if clients.is_empty() {
                continue;
            }

            self.reviewing.insert(shard);
            let inner = Arc::clone(&self.inner);
            self.tasks.spawn(async move {
                held_connections::request_connect_review(&inner, shard, clients).await;
                TaskOutcome::Reviewed(shard)
            });
        }
    }

    fn on_task_done(&mut self, result: Result<TaskOutcome, tokio::task::JoinError>) {
        match result {
            Ok(TaskOutcome::Reconciled {
                shard,
                target,
                is_full,
                is_complete,
            }) => {
                self.reconciling.remove(&shard);
                if is_complete {
                    self.reconciled.insert(shard, target);
                    self.retries.remove(&shard);
                } else {
                    self.schedule_retry(shard, target, is_full);
                }
            },
            Ok(TaskOutcome::DisconnectsSent(shard, is_recorded)) => {
                self.reporting.remove(&shard);
                if is_recorded {
                    self.inner.has_disconnects.store(true, Ordering::Release);
                }
            },
            Ok(TaskOutcome::Reviewed(shard)) => {
                self.reviewing.remove(&shard);
            },
            Err(error) => {
                // The failed task's shard is unknown, so reconcile all shards.
                error!(error = %error, "a reconciliation task of the gateway failed");
                self.reconciling.clear();
                self.reporting.clear();
                self.reviewing.clear();
                let shards = self.inner.fleet.shards.iter();
                self.dirty_shards.extend(shards.map(|shard| shard.id));
            },
        }
    }
}

/// Sends pending disconnects to the owner. Returns `true` if it recorded any.
async fn send_disconnects(
    inner: &Inner,
    shard: ShardId,
    disconnects: Vec<(ClientId, Disconnect)>,
) -> bool {
    let request = RecordDisconnects {
        shard,
        disconnects: disconnects.clone(),
    };
    let Ok(recorded) = inner.call(request).await else {
        return false;
    };

    clear_recorded(inner, shard, &disconnects, &recorded);
    !recorded.is_empty()
}
