//! Admission control for the shadow requests of a gateway's MQTT clients.
//!
//! A congestion window per shard keeps the requests at the owner few enough to finish in time. A
//! client whose request does not fit waits, and the gateway reads nothing more from it. This
//! backpressure absorbs a burst, and suits a few clients that send in bulk. A fleet does not slow
//! down. In lasting overload, its clients take turns: each turn serves one request, and rejects
//! those that have piled up behind it. When such a burst ends, the gateway rejects most of the
//! queue, so that new requests do not wait for a whole round of old ones.

use std::{sync::Arc, time::Duration};

use parking_lot::{Mutex, MutexGuard};
use tokio::{
    sync::Notify,
    time::{Instant, sleep},
};
use umbel_core::{
    ids::{ClientId, DeviceId, ShardId},
    timeouts::TimeoutScale,
};

use super::{
    concurrency::permits_per_shard,
    shadow_backlog::{Backlog, REJECTIONS_PER_TURN},
};
use crate::{
    Urgency,
    bookkeeping::congestion::{CongestionWindow, QueueOrder, WindowLimits, WindowPermit},
    ports::BoxFuture,
    router::FleetRouter,
    rpc::route::Route,
};

/// Initial, minimum and maximum requests in flight across all shards.
const REQUESTS_INITIAL: usize = 512;
const REQUESTS_MIN: usize = 64;
const REQUESTS_MAX: usize = 2_048;
/// Leaves room for other gateways in the owner's limit for one shard.
const SHARD_REQUESTS_MAX: u16 = 512;
/// Above the 500 ms that a command waits for a stalled subscriber, which is not congestion.
const TARGET_LATENCY: Duration = Duration::from_millis(700);
/// A younger request was probably sent after the burst.
const EVICTION_AGE_MIN: Duration = Duration::from_secs(1);
/// Forwarded requests take longer than local ones, and would lose their share without equalization.
const EQUALIZE_INTERVAL: Duration = Duration::from_millis(200);
/// Maximum wait of one request.
const WAIT_MAX: Duration = Duration::from_secs(20);
/// A rejected request still goes to the subscribers of its topic, which can need other nodes.
const REJECTIONS_MAX: u16 = 512;

/// The decision about a PUBLISH. Keep it until the message is complete.
#[derive(Debug, Default)]
pub struct PublishAdmission {
    pub is_rejected: bool,
    pub permit: Option<WindowPermit>,
    pub urgency: Urgency,
}

/// A decision, or the wait for it.
pub enum PublishTurn {
    Now(PublishAdmission),
    Later(BoxFuture<'static, PublishAdmission>),
}

/// The windows of one class of clients.
pub(crate) struct ShadowLimiter {
    windows: Vec<CongestionWindow>,
    equalized_at: Mutex<Instant>,
    rejection_window: CongestionWindow,
    backlog: Mutex<Backlog>,
    /// Wakes the oldest waiting client, to reject its request.
    eviction: Notify,
}

/// Counts a client as waiting until dropped.
struct Waiter<'a>(&'a ShadowLimiter);

impl<'a> Waiter<'a> {
    fn new(limiter: &'a ShadowLimiter) -> Self {
        limiter.backlog().record_arrival();
        Self(limiter)
    }
}

impl Drop for Waiter<'_> {
    fn drop(&mut self) {
        self.0.backlog().record_departure();
    }
}

impl PublishAdmission {
    /// During overload, a request that may have been in its socket for this long does not queue. All
    /// such requests of a client then share one read and one write, which makes rejections cheap.
    pub const LATE_AFTER: Duration = Duration::from_secs(1);

    pub const fn admitted(permit: WindowPermit) -> Self {
        Self {
            is_rejected: false,
            permit: Some(permit),
            urgency: Urgency::Now,
        }
    }

    const fn rejected(permit: WindowPermit) -> Self {
        Self {
            is_rejected: true,
            permit: Some(permit),
            urgency: Urgency::Now,
        }
    }
}

impl ShadowLimiter {
    pub(crate) fn new(shard_count: usize, scale: TimeoutScale) -> Arc<Self> {
        let per_shard =
            |total, min| permits_per_shard(total, shard_count, min).min(SHARD_REQUESTS_MAX);
        let limits = WindowLimits {
            initial: per_shard(REQUESTS_INITIAL, 4),
            min: per_shard(REQUESTS_MIN, 1),
            max: per_shard(REQUESTS_MAX, 32),
            latency_threshold: scale.apply(TARGET_LATENCY),
            spare_latency: Duration::ZERO,
            order: QueueOrder::Fifo,
        };

        Arc::new(Self {
            windows: (0..shard_count)
                .map(|_| CongestionWindow::new(limits))
                .collect(),
            rejection_window: CongestionWindow::new(WindowLimits::fixed(
                REJECTIONS_MAX,
                QueueOrder::Fifo,
            )),
            equalized_at: Mutex::new(Instant::now()),
            backlog: Mutex::default(),
            eviction: Notify::new(),
        })
    }

    fn window(&self, shard: ShardId) -> &CongestionWindow {
        let window = self.windows.get(usize::from(shard.0));
        window.expect("the id is taken modulo the number of shards")
    }

    async fn wait_for_turn(&self, shard: ShardId) -> PublishAdmission {
        let _waiter = Waiter::new(self);
        self.equalize_if_due();

        let permit = tokio::select! {
            biased;
            permit = self.window(shard).wait() => Some(permit),
            () = self.wait_for_eviction() => None,
            () = sleep(WAIT_MAX) => None,
        };
        let Some(permit) = permit else {
            return PublishAdmission::rejected(self.rejection_window.wait().await);
        };

        let mut backlog = self.backlog();
        backlog.record_turn();
        if backlog.is_draining() {
            for _ in 0..REJECTIONS_PER_TURN {
                self.eviction.notify_one();
            }
        }
        PublishAdmission::admitted(permit)
    }

    fn equalize_if_due(&self) {
        if let Some(mut equalized_at) = self.equalized_at.try_lock()
            && equalized_at.elapsed() >= EQUALIZE_INTERVAL
        {
            *equalized_at = Instant::now();
            CongestionWindow::equalize(&self.windows);
        }
    }

    async fn wait_for_eviction(&self) {
        let started_at = Instant::now();
        loop {
            self.eviction.notified().await;
            if started_at.elapsed() >= EVICTION_AGE_MIN {
                return self.backlog().record_turn();
            }
        }
    }

    fn backlog(&self) -> MutexGuard<'_, Backlog> {
        let mut backlog = self.backlog.lock();
        backlog.observe(Instant::now());
        backlog
    }
}

impl FleetRouter {
    /// Decides whether a client's shadow request may go to its owner. `wait_time` is the time that the
    /// request may already have spent in the socket, behind earlier requests that had to wait.
    pub fn admit_shadow(
        &self,
        client: &ClientId,
        device: &DeviceId,
        wait_time: Duration,
    ) -> PublishTurn {
        let limiter = if client.as_str() == device.as_str() {
            &self.0.device_shadow_limiter
        } else {
            &self.0.app_shadow_limiter
        };
        let shard = self.0.fleet.shard_of_key(device.as_str()).id;
        if let Some(permit) = limiter.window(shard).try_acquire() {
            return PublishTurn::Now(PublishAdmission::admitted(permit));
        }

        if wait_time >= PublishAdmission::LATE_AFTER
            && limiter.backlog().try_reject()
            && let Some(permit) = limiter.rejection_window.try_acquire()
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
        PublishTurn::Later(Box::pin(async move { limiter.wait_for_turn(shard).await }))
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicU32, Ordering::Relaxed};

    use super::*;

    /// Returns the requests that each of three nodes serves. `latency` gets the node and all requests in flight.
    async fn served(latency: fn(u16, u32) -> u32) -> [u32; 3] {
        let limiter = ShadowLimiter::new(48, TimeoutScale::default());
        let in_flight = Arc::new(AtomicU32::new(0));
        let counts = Arc::new([0; 3].map(AtomicU32::new));
        for shard in (0..48).cycle().take(48 * 44) {
            let limiter = Arc::clone(&limiter);
            let in_flight = Arc::clone(&in_flight);
            let counts = Arc::clone(&counts);
            tokio::spawn(async move {
                loop {
                    let _admission = limiter.wait_for_turn(ShardId(shard)).await;
                    let millis = latency(shard % 3, in_flight.fetch_add(1, Relaxed));
                    sleep(Duration::from_millis(millis.into())).await;
                    in_flight.fetch_sub(1, Relaxed);
                    counts[usize::from(shard % 3)].fetch_add(1, Relaxed);
                }
            });
        }
        sleep(Duration::from_secs(10)).await;
        counts.each_ref().map(|count| count.load(Relaxed))
    }

    #[tokio::test(start_paused = true)]
    async fn forwarded_requests_keep_their_share_beside_local_ones() {
        let counts = served(|node, load| if node == 0 { load } else { 2 * load } + 1).await;
        assert!(counts[1] * 4 > counts[0], "{counts:?}");
    }

    #[tokio::test(start_paused = true)]
    async fn one_slow_node_does_not_limit_the_others() {
        let counts = served(|node, _| if node == 0 { 2_000 } else { 500 }).await;
        assert!(counts[1] > 16 * 20 * 16, "{counts:?}");
    }
}
