//! Backpressure for QoS 1 and 2 messages, when the cluster cannot store them fast enough.
//!
//! Sessions retry the messages of MQTT 3.1.1 clients. If many do so at once, the retries keep the
//! shards full, and would end in disconnects. All acknowledged messages and all retries then pass
//! one congestion window. Otherwise, a message pays for one atomic load.

use std::{
    pin::pin,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicUsize, Ordering},
    },
    time::Duration,
};

use parking_lot::Mutex;
use tokio::time::{Instant, timeout};
use umbel_actors::{CongestionWindow, PublishAdmission, PublishTurn, QueueOrder, WindowLimits};
use umbel_core::{ids::ShardId, overload::Cause};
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
/// Interval at which a waiting client checks whether backpressure still applies.
const POLL_INTERVAL: Duration = Duration::from_secs(2);

pub(crate) struct Backpressure {
    common: Arc<Common>,
    window: CongestionWindow,
    retrying_count: Arc<AtomicUsize>,
    is_active: AtomicBool,
    review: Mutex<Review>,
}

#[derive(Default)]
struct Review {
    reviewed_at: Option<Instant>,
    needed_at: Option<Instant>,
    ownerless_since: Option<Instant>,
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
            review: Mutex::default(),
        })
    }

    pub(crate) fn begin_retries(&self) -> RetryGuard {
        if self.retrying_count.fetch_add(1, Ordering::Relaxed) + 1 >= RETRYING_MIN {
            self.review();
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
            let mut pending_permit = pin!(backpressure.window.wait());
            while backpressure.applies() {
                if let Ok(permit) = timeout(POLL_INTERVAL, &mut pending_permit).await {
                    return PublishAdmission::admitted(permit);
                }
            }
            PublishAdmission::default()
        }))
    }

    fn applies(&self) -> bool {
        self.is_active.load(Ordering::Relaxed) && self.review()
    }

    /// Turns backpressure on or off, and returns whether it is on.
    fn review(&self) -> bool {
        let now = Instant::now();
        let mut review = self.review.lock();
        if review
            .reviewed_at
            .is_some_and(|reviewed_at| now - reviewed_at < REVIEW_INTERVAL)
        {
            return self.is_active.load(Ordering::Relaxed);
        }
        review.reviewed_at = Some(now);

        let has_waiters = self.window.has_waiters();
        if has_waiters || self.retrying_count.load(Ordering::Relaxed) >= RETRYING_MIN {
            review.needed_at = Some(now);
        }
        review.ownerless_since = self
            .has_ownerless_shard()
            .then(|| review.ownerless_since.unwrap_or(now));
        if has_waiters && review.ownerless_since.is_none() {
            self.common.config.shedder.record(Cause::MessageRate, 0);
        }

        let is_active = review.needed_at.is_some_and(|at| now - at < RELEASE_DELAY)
            && review
                .ownerless_since
                .is_none_or(|since| now - since < OUTAGE_AFTER);
        self.is_active.store(is_active, Ordering::Relaxed);
        is_active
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
