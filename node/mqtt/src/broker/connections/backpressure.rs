//! Backpressure for QoS 1 and 2 messages, when the cluster cannot store them fast enough.
//!
//! Sessions retry the messages of MQTT 3.1.1 clients. If many do so at once, the retries keep the
//! shards full, and would end in disconnects. All acknowledged messages and all retries then pass
//! one congestion window. Otherwise, a message pays for one atomic load.
//!
//! A waiting client has no timer. A million timers would use the CPU time that the messages need, so
//! the overload would never end.

use std::{
    sync::{
        Arc, Weak,
        atomic::{AtomicBool, AtomicUsize, Ordering},
    },
    time::Duration,
};

use tokio::{
    sync::Notify,
    time::{Instant, sleep},
};
use umbel_actors::{CongestionWindow, PublishAdmission, PublishTurn, QueueOrder, WindowLimits};
use umbel_core::{ids::ShardId, overload::Cause, supervision::critical};
use umbel_storage::Reachability;

use crate::broker::common::Common;

/// Number of retrying sessions that starts backpressure. Fewer may have exceeded their own quota.
const RETRYING_MIN: usize = 32;
const WINDOW: WindowLimits = WindowLimits {
    initial: 256,
    min: 64,
    max: 8_192,
    latency_threshold: Duration::from_secs(1),
    spare_latency: Duration::ZERO,
    order: QueueOrder::Fifo,
};
const REVIEW_INTERVAL: Duration = Duration::from_secs(1);
/// Backpressure ends after this time without a need for it.
const RELEASE_DELAY: Duration = Duration::from_secs(10);
/// Shards without an owner for this long are an outage and not overload. Their messages must not
/// fill the window, and their publishers should try another node.
const OUTAGE_AFTER: Duration = Duration::from_secs(8);

pub(crate) struct Backpressure {
    common: Arc<Common>,
    window: CongestionWindow,
    retrying_count: Arc<AtomicUsize>,
    is_active: AtomicBool,
    /// Releases the waiting clients.
    ended: Notify,
    /// The review task is running. It continues during an outage.
    is_reviewed: AtomicBool,
}

struct Review {
    needed_at: Instant,
    /// The last time that each shard had an owner.
    owned_at: Instant,
}

/// Counts a session as retrying until dropped.
#[derive(Debug)]
pub(crate) struct RetryGuard(Arc<AtomicUsize>);

impl Drop for RetryGuard {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}

impl Backpressure {
    pub(super) fn new(common: Arc<Common>) -> Arc<Self> {
        let latency_threshold = common.config.timeout_scale.apply(WINDOW.latency_threshold);
        Arc::new(Self {
            common,
            window: CongestionWindow::new(WindowLimits {
                latency_threshold,
                ..WINDOW
            }),
            retrying_count: Arc::default(),
            is_active: AtomicBool::new(false),
            ended: Notify::new(),
            is_reviewed: AtomicBool::new(false),
        })
    }

    pub(crate) fn begin_retries(self: &Arc<Self>) -> RetryGuard {
        let retrying_count = self.retrying_count.fetch_add(1, Ordering::Relaxed) + 1;
        if retrying_count >= RETRYING_MIN && !self.is_reviewed.swap(true, Ordering::AcqRel) {
            self.is_active.store(true, Ordering::Relaxed);
            tokio::spawn(critical("backpressure", run_reviews(Arc::downgrade(self))));
        }
        RetryGuard(Arc::clone(&self.retrying_count))
    }

    /// Whether messages wait for their turn, so that a failure is probably due to overload.
    pub(crate) fn is_congested(&self) -> bool {
        self.applies() && self.window.has_waiters()
    }

    pub(crate) fn admit(self: &Arc<Self>) -> PublishTurn {
        if !self.applies() {
            return PublishTurn::Now(PublishAdmission::default());
        }
        if let Some(permit) = self.window.try_acquire() {
            return PublishTurn::Now(PublishAdmission::admitted(permit));
        }

        let backpressure = Arc::clone(self);
        PublishTurn::Later(Box::pin(async move {
            let ended = backpressure.ended.notified();
            if !backpressure.applies() {
                return PublishAdmission::default();
            }
            tokio::select! {
                biased;
                permit = backpressure.window.wait() => PublishAdmission::admitted(permit),
                () = ended => PublishAdmission::default(),
            }
        }))
    }

    fn applies(&self) -> bool {
        self.is_active.load(Ordering::Relaxed)
    }

    /// Turns backpressure on or off. Returns whether it needs another review.
    fn review(&self, review: &mut Review) -> bool {
        let now = Instant::now();
        let has_waiters = self.window.has_waiters();
        if has_waiters || self.retrying_count.load(Ordering::Relaxed) >= RETRYING_MIN {
            review.needed_at = now;
        }
        if !self.has_ownerless_shard() {
            review.owned_at = now;
            if has_waiters {
                self.common.config.shedder.record(Cause::MessageRate, 0);
            }
        }

        let is_needed = now - review.needed_at < RELEASE_DELAY;
        let is_active = is_needed && now - review.owned_at < OUTAGE_AFTER;
        self.is_active.store(is_active, Ordering::Relaxed);
        if !is_active {
            self.ended.notify_waiters();
        }
        self.is_reviewed.store(is_needed, Ordering::Release);
        is_needed
    }

    pub(crate) fn has_ownerless_shard(&self) -> bool {
        let nodes = &self.common.nodes;
        let peers = nodes.peers();
        let is_down = |node| {
            peers
                .iter()
                .any(|peer| peer.node == node && peer.reachability != Reachability::Connected)
        };
        (0..self.common.ledger.shards()).any(|shard| {
            nodes
                .owner(ShardId(shard))
                .is_none_or(|owner| is_down(owner.node))
        })
    }
}

async fn run_reviews(backpressure: Weak<Backpressure>) {
    let mut review = Review {
        needed_at: Instant::now(),
        owned_at: Instant::now(),
    };
    while backpressure
        .upgrade()
        .is_some_and(|backpressure| backpressure.review(&mut review))
    {
        sleep(REVIEW_INTERVAL).await;
    }
}
