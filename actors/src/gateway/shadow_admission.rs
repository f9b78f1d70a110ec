//! Admission control for the shadow requests of a gateway's MQTT clients.
//!
//! A congestion window per shard keeps the requests at the owner few enough to finish in time. A
//! client whose request does not fit waits, and the gateway reads nothing more from it. This
//! backpressure absorbs a burst, and suits a few clients that send in bulk. A fleet does not slow
//! down. In lasting overload, its clients take turns: each turn serves one request, and rejects
//! those that have piled up behind it.

use std::{ops::Range, sync::Arc, time::Duration};

use parking_lot::{Mutex, MutexGuard};
use tokio::time::{Instant, timeout};
use umbel_core::{
    ids::{ClientId, DeviceId, ShardId},
    timeouts::TimeoutScale,
};

use super::concurrency::permits_per_shard;
use crate::{
    bookkeeping::{
        admission::PermitPool,
        congestion::{CongestionWindow, QueueOrder, WindowLimits, WindowPermit},
    },
    ports::BoxFuture,
    router::FleetRouter,
    rpc::route::Route,
};

/// Initial, minimum and maximum requests in flight across all shards.
const REQUESTS_FIRST: usize = 512;
const REQUESTS_MIN: usize = 64;
const REQUESTS_MAX: usize = 2_048;
/// Leaves room for other gateways in the owner's limit for one shard.
const SHARD_REQUESTS_MAX: u16 = 512;
/// Above the 500 ms that a command waits for a stalled subscriber, which is not congestion.
const TARGET_LATENCY: Duration = Duration::from_millis(700);
/// Number of waiting clients that counts as a fleet's backlog.
const FLEET_SIZE_MIN: usize = 32;
/// A backlog that lasts longer is overload. Many devices never repeat a rejected request, so a
/// single burst, as after a change of all desired states, should lose nothing.
const BURST_MAX: Duration = Duration::from_secs(5);
/// A backlog has ended if no request has seen it for this long.
const BACKLOG_GAP: Duration = Duration::from_secs(3);
/// During overload, a request that may have been in its socket for this long does not queue. All
/// such requests of a client then share one read and one write, which makes rejections cheap.
const LATE_AFTER: Duration = Duration::from_secs(2);
/// Each admitted request allows this many rejections of late ones. Far above the capacity,
/// rejections would otherwise take all CPU time. The rest stays in the sockets.
const REJECTIONS_PER_ADMISSION: usize = 8;
const REJECTION_BUDGET_MAX: usize = 16_384;
/// Maximum wait of one request.
const WAIT_MAX: Duration = Duration::from_secs(20);
/// Also the interval at which a waiting connection answers pings.
const POLL_INTERVAL: Duration = Duration::from_secs(2);
/// A rejected request still goes to the subscribers of its topic, which can need other nodes.
const REJECTIONS_MAX: u16 = 512;

/// The decision about a PUBLISH. Keep it until the message is complete.
#[derive(Debug, Default)]
pub struct PublishAdmission {
    pub is_rejected: bool,
    pub permit: Option<WindowPermit>,
}

/// A decision, or the wait for it. The wait wakes its task every two seconds.
pub enum PublishTurn {
    Now(PublishAdmission),
    Later(BoxFuture<'static, PublishAdmission>),
}

/// The windows of one class of clients.
pub(crate) struct ShadowLimiter {
    shards: Vec<CongestionWindow>,
    rejections: CongestionWindow,
    /// Counts the waiting clients.
    waiting: Arc<PermitPool>,
    backlog: Mutex<Backlog>,
}

#[derive(Default)]
struct Backlog {
    /// When a waiting fleet was seen first and last.
    seen: Option<Range<Instant>>,
    rejection_budget: usize,
}

impl PublishAdmission {
    pub const fn admitted(permit: WindowPermit) -> Self {
        Self {
            is_rejected: false,
            permit: Some(permit),
        }
    }

    const fn rejected(permit: WindowPermit) -> Self {
        Self {
            is_rejected: true,
            permit: Some(permit),
        }
    }
}

impl ShadowLimiter {
    pub(crate) fn new(shards: usize, scale: TimeoutScale) -> Arc<Self> {
        let per_shard = |all, min| permits_per_shard(all, shards, min).min(SHARD_REQUESTS_MAX);
        let limits = WindowLimits {
            first: per_shard(REQUESTS_FIRST, 4),
            min: per_shard(REQUESTS_MIN, 1),
            max: per_shard(REQUESTS_MAX, 32),
            quick: scale.apply(TARGET_LATENCY),
            order: QueueOrder::Fifo,
        };
        Arc::new(Self {
            shards: (0..shards).map(|_| CongestionWindow::new(limits)).collect(),
            rejections: CongestionWindow::new(WindowLimits::fixed(
                REJECTIONS_MAX,
                QueueOrder::Fifo,
            )),
            waiting: PermitPool::new(usize::MAX),
            backlog: Mutex::default(),
        })
    }

    fn window(&self, shard: ShardId) -> &CongestionWindow {
        let window = self.shards.get(usize::from(shard.0));
        window.expect("the id is taken modulo the number of shards")
    }

    async fn wait_for_turn(&self, shard: ShardId, waited: Duration) -> PublishAdmission {
        let _counted = self.waiting.try_acquire();
        let began = Instant::now();
        let mut turn = Box::pin(self.window(shard).wait());
        let mut pause = POLL_INTERVAL.checked_sub(waited).unwrap_or(POLL_INTERVAL);

        while began.elapsed() < WAIT_MAX {
            let permit = timeout(pause, &mut turn).await;
            let mut backlog = self.observe_backlog();
            if let Ok(permit) = permit {
                backlog.rejection_budget =
                    REJECTION_BUDGET_MAX.min(backlog.rejection_budget + REJECTIONS_PER_ADMISSION);
                return PublishAdmission::admitted(permit);
            }
            pause = POLL_INTERVAL;
        }

        drop(turn);
        PublishAdmission::rejected(self.rejections.wait().await)
    }

    /// Decides whether to reject a request that does not fit, instead of queuing it.
    fn should_reject(&self, waited: Duration) -> bool {
        let mut backlog = self.observe_backlog();
        let is_overloaded = backlog
            .seen
            .as_ref()
            .is_some_and(|seen| seen.end - seen.start >= BURST_MAX);
        let rejects = is_overloaded && waited >= LATE_AFTER && backlog.rejection_budget > 0;
        backlog.rejection_budget -= usize::from(rejects);
        rejects
    }

    /// Records whether a fleet waits now.
    fn observe_backlog(&self) -> MutexGuard<'_, Backlog> {
        let now = Instant::now();
        let mut backlog = self.backlog.lock();
        backlog.seen.take_if(|seen| now - seen.end >= BACKLOG_GAP);
        if self.waiting.taken() >= FLEET_SIZE_MIN {
            backlog.seen.get_or_insert(now..now).end = now;
        }
        backlog
    }
}

impl FleetRouter {
    /// Decides whether a client's shadow request may go to its owner. `waited` is the time that the
    /// request may already have spent in the socket, behind earlier requests that had to wait.
    pub fn admit_shadow(
        &self,
        client: &ClientId,
        device: &DeviceId,
        waited: Duration,
    ) -> PublishTurn {
        let limiter = if client.as_str() == device.as_str() {
            &self.0.device_shadows
        } else {
            &self.0.app_shadows
        };
        let shard = self.0.fleet.shard_of_key(device.as_str()).id;
        if let Some(permit) = limiter.window(shard).try_acquire() {
            return PublishTurn::Now(PublishAdmission::admitted(permit));
        }

        if limiter.should_reject(waited)
            && let Some(permit) = limiter.rejections.try_acquire()
        {
            return PublishTurn::Now(PublishAdmission::rejected(permit));
        }

        // A failover is not overload: the router waits for the next owner.
        if self
            .0
            .find_route(self.0.fleet.shard_of_key(device.as_str()))
            == Route::Unavailable
        {
            return PublishTurn::Now(PublishAdmission::default());
        }

        let limiter = Arc::clone(limiter);
        PublishTurn::Later(Box::pin(async move {
            limiter.wait_for_turn(shard, waited).await
        }))
    }
}
