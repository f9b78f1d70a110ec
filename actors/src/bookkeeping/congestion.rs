//! Congestion window: a concurrency limit that adapts to latency (AIMD).
//!
//! Under overload every request is late, so callers time out and retry, and the node does only
//! wasted work. The window shrinks when requests are slow, and grows while they are fast and it is
//! full. Excess requests wait in a cheap queue.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use parking_lot::Mutex;
use tokio::{
    sync::oneshot,
    time::{Instant, sleep},
};

use crate::caller;

/// Bounds of the multiplicative decrease. Between them, the factor follows the excess latency.
const DECREASE_FACTOR_MAX: f64 = 0.7;
const DECREASE_FACTOR_MIN: f64 = 0.25;

/// Maximum queue time. The request is then rejected as retryable, because its client may soon time
/// out.
pub(crate) const QUEUE_TIMEOUT: Duration = Duration::from_secs(5);
/// Delay before retrying a connect on an overloaded owner. The client stays connected and avoids
/// another handshake.
pub(crate) const BUSY_RETRY_DELAY: Duration = Duration::from_millis(250);

/// The order in which a queue is served.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum QueueOrder {
    Fifo,
    /// FIFO while the queue is short, and otherwise newest first. For clients that time out: in a
    /// long FIFO queue, each gives up just as its turn comes.
    AdaptiveLifo,
}

impl QueueOrder {
    const LIFO_AFTER: Duration = Duration::from_millis(500);

    /// Whether the newest entry is next, given the time that the oldest has waited.
    pub fn serves_newest(self, longest_wait: Duration) -> bool {
        self == Self::AdaptiveLifo && longest_wait >= Self::LIFO_AFTER
    }
}

/// Initial size and bounds of a window.
#[derive(Clone, Copy, Debug)]
pub struct WindowLimits {
    pub initial: u16,
    pub min: u16,
    pub max: u16,
    /// Latency at or above this signals congestion.
    pub latency_threshold: Duration,
    /// Latency below this shows spare capacity, so the window doubles in each round as in slow start.
    /// Otherwise a few requests that are slow for their own reasons can hold it at its minimum.
    pub spare_latency: Duration,
    pub order: QueueOrder,
}

impl WindowLimits {
    /// A window of constant size.
    pub const fn fixed(size: u16, order: QueueOrder) -> Self {
        Self {
            initial: size,
            min: size,
            max: size,
            latency_threshold: Duration::MAX,
            spare_latency: Duration::ZERO,
            order,
        }
    }
}

/// Clones share the window. Callers bound the queue: each connection adds at most one waiter.
#[derive(Clone, Debug)]
pub struct CongestionWindow(Arc<Mutex<State>>);

#[derive(Debug)]
struct State {
    limits: WindowLimits,
    size: f64,
    in_flight: u16,
    last_decrease: Option<Instant>,
    /// Keyed by arrival number. Empty unless the window is full. Removing an entry grants it a
    /// permit, and dropping its sender wakes the waiter.
    queue: BTreeMap<u64, (Instant, oneshot::Sender<()>)>,
    arrival_count: u64,
}

/// A permit, released on drop.
#[derive(Debug)]
pub struct WindowPermit {
    window: CongestionWindow,
    phase: Phase,
}

#[derive(Clone, Copy, Debug)]
enum Phase {
    /// Holds the key of the queue entry.
    Queued(u64),
    Running {
        since: Instant,
        is_refused: bool,
    },
}

impl Phase {
    fn start() -> Self {
        Self::Running {
            since: Instant::now(),
            is_refused: false,
        }
    }
}

impl CongestionWindow {
    pub fn new(limits: WindowLimits) -> Self {
        Self(Arc::new(Mutex::new(State {
            limits,
            size: limits.initial.into(),
            in_flight: 0,
            last_decrease: None,
            queue: BTreeMap::new(),
            arrival_count: 0,
        })))
    }

    /// Waits for a permit. Returns `None` after `timeout`, or when the [client has left](caller).
    pub async fn acquire(&self, timeout: Duration) -> Option<WindowPermit> {
        if caller::has_left() {
            return None;
        }
        if let Some(permit) = self.try_acquire() {
            return Some(permit);
        }

        // Boxed, so that requests that need not wait have small futures.
        Box::pin(async {
            tokio::select! {
                biased;
                () = caller::departure().cancelled_owned() => None,
                permit = self.wait() => Some(permit),
                () = sleep(timeout) => None,
            }
        })
        .await
    }

    /// Waits for a permit without a timeout.
    pub async fn wait(&self) -> WindowPermit {
        let (sender, granted) = oneshot::channel();
        let key = self.0.lock().enqueue(sender);
        let mut permit = WindowPermit {
            window: self.clone(),
            phase: Phase::Queued(key),
        };

        let _closed = granted.await;
        permit.phase = Phase::start();
        permit
    }

    pub fn try_acquire(&self) -> Option<WindowPermit> {
        let mut state = self.0.lock();
        if state.is_full() {
            return None;
        }
        state.in_flight += 1;
        Some(WindowPermit {
            window: self.clone(),
            phase: Phase::start(),
        })
    }

    pub(crate) fn in_flight(&self) -> u16 {
        self.0.lock().in_flight
    }

    pub fn has_waiters(&self) -> bool {
        !self.0.lock().queue.is_empty()
    }

    /// Shrinks the windows to just above their median size, if most of them have waiters.
    ///
    /// Windows that share a bottleneck need this. The one with the shortest path would otherwise
    /// keep the latency so high that all others stay at their minimum.
    pub(crate) fn equalize(windows: &[Self]) {
        let congested = windows.iter().filter(|window| window.has_waiters());
        let mut sizes: Vec<f64> = congested.map(|window| window.0.lock().size).collect();
        sizes.sort_by(f64::total_cmp);
        let Some(median) = sizes.get(windows.len() / 2) else {
            return;
        };

        for window in windows {
            let mut state = window.0.lock();
            if state.size > median + 1.0 {
                state.size = median + 1.0;
                // Ends the slow start.
                state.last_decrease.get_or_insert_with(Instant::now);
            }
        }
    }
}

impl State {
    fn is_full(&self) -> bool {
        f64::from(self.in_flight) + 1.0 > self.size
    }

    fn enqueue(&mut self, sender: oneshot::Sender<()>) -> u64 {
        self.arrival_count += 1;
        self.queue
            .insert(self.arrival_count, (Instant::now(), sender));
        self.grant();
        self.arrival_count
    }

    /// Gives the free permits to waiters.
    fn grant(&mut self) {
        while !self.is_full()
            && let Some((_, (oldest_queued_at, _))) = self.queue.first_key_value()
        {
            if self.limits.order.serves_newest(oldest_queued_at.elapsed()) {
                self.queue.pop_last();
            } else {
                self.queue.pop_first();
            }
            self.in_flight += 1;
        }
    }

    /// Resizes the window after a request that started at `started_at`.
    fn adapt(&mut self, started_at: Instant, is_refused: bool) {
        let latency = started_at.elapsed();
        if is_refused || latency >= self.limits.latency_threshold {
            // Ignore requests that started before the last decrease.
            if self
                .last_decrease
                .is_none_or(|decrease| started_at > decrease)
            {
                let factor = self.limits.latency_threshold.div_duration_f64(latency);
                self.size *= factor.clamp(DECREASE_FACTOR_MIN, DECREASE_FACTOR_MAX);
                self.last_decrease = Some(Instant::now());
            }
        } else if self.is_full() {
            // Slow start doubles the window per round until the first congestion. After that it
            // grows by one per round.
            let doubles = self.last_decrease.is_none() || latency < self.limits.spare_latency;
            self.size += if doubles { 1.0 } else { 1.0 / self.size };
        }

        self.size = self
            .size
            .clamp(self.limits.min.into(), self.limits.max.into());
    }
}

impl WindowPermit {
    /// Marks the request as rejected for overload, which signals congestion.
    pub(crate) const fn mark_refused(&mut self) {
        if let Phase::Running { is_refused, .. } = &mut self.phase {
            *is_refused = true;
        }
    }
}

impl Drop for WindowPermit {
    fn drop(&mut self) {
        let mut state = self.window.0.lock();
        match self.phase {
            Phase::Running { since, is_refused } => state.adapt(since, is_refused),
            Phase::Queued(key) => {
                if state.queue.remove(&key).is_some() {
                    return;
                }
            },
        }
        state.in_flight -= 1;
        state.grant();
    }
}

#[cfg(test)]
mod tests {
    use std::{collections::VecDeque, time::Duration};

    use futures_util::poll;
    use tokio::time::advance;

    use super::*;

    const SIZES: WindowLimits = WindowLimits {
        initial: 8,
        min: 2,
        max: 1_000,
        latency_threshold: Duration::from_millis(500),
        spare_latency: Duration::from_millis(160),
        order: QueueOrder::Fifo,
    };

    /// Saturates a simulated node that completes `capacity` requests per second. Returns the
    /// steady-state concurrency.
    async fn settled(window: &CongestionWindow, capacity: u32) -> usize {
        let mut permits = VecDeque::new();
        for _ in 0..20_000 {
            while let Some(permit) = window.try_acquire() {
                permits.push_back(permit);
            }
            advance(Duration::from_secs(1) / capacity).await;
            permits.pop_front();
        }
        permits.len()
    }

    #[tokio::test(start_paused = true)]
    async fn the_window_converges_to_the_capacity() {
        let window = CongestionWindow::new(SIZES);
        for capacity in [1_000, 20, 200] {
            let under_way = settled(&window, capacity).await;
            let fits = capacity as usize / 4..=capacity as usize / 2 + 2;
            assert!(fits.contains(&under_way), "{capacity}: {under_way}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_slow_request_each_second_does_not_hold_the_window_at_its_minimum() {
        let window = CongestionWindow::new(SIZES);
        let mut completed = 0;
        for _second in 0..30 {
            let _slow = window.try_acquire();
            for _round in 0..10 {
                let permits: Vec<_> = std::iter::from_fn(|| window.try_acquire()).collect();
                let mut waiters: Vec<_> = permits.iter().map(|_| Box::pin(window.wait())).collect();
                for waiter in &mut waiters {
                    assert!(poll!(waiter).is_pending());
                }
                advance(Duration::from_millis(100)).await;
                completed += permits.len();
                drop(permits);
            }
        }
        assert!(completed > 30 * 10 * 100, "{completed}");
    }

    #[tokio::test(start_paused = true)]
    async fn an_underused_window_does_not_grow() {
        let window = CongestionWindow::new(SIZES);
        for _ in 0..100 {
            drop(window.try_acquire());
        }
        let all: Vec<_> = std::iter::from_fn(|| window.try_acquire()).collect();
        assert_eq!(all.len(), usize::from(SIZES.initial));
    }

    #[tokio::test(start_paused = true)]
    async fn a_long_queue_serves_the_newest_waiter_and_an_unused_permit_passes_on() {
        let window = CongestionWindow::new(WindowLimits::fixed(1, QueueOrder::AdaptiveLifo));
        let running = window.try_acquire();
        let mut waiters = [(); 3].map(|()| Box::pin(window.wait()));
        for waiter in &mut waiters {
            assert!(poll!(waiter).is_pending());
            advance(QueueOrder::LIFO_AFTER).await;
        }
        let [mut oldest, mut middle, newest] = waiters;

        drop(running);
        drop(newest);

        assert!(poll!(&mut oldest).is_pending());
        assert!(poll!(&mut middle).is_ready());
        assert!(poll!(&mut oldest).is_ready());
    }

    #[tokio::test(start_paused = true)]
    async fn waiters_are_fifo_and_a_rejection_shrinks_the_window() {
        let limits = WindowLimits {
            min: 1,
            ..WindowLimits::fixed(2, QueueOrder::AdaptiveLifo)
        };
        let window = CongestionWindow::new(limits);
        let (first, mut second) = (window.try_acquire(), window.try_acquire().expect("free"));

        let timeout = Duration::from_secs(5);
        let (mut next, mut last) = (
            Box::pin(window.acquire(timeout)),
            Box::pin(window.acquire(timeout)),
        );
        assert!(poll!(&mut next).is_pending());
        assert!(poll!(&mut last).is_pending());

        drop(first);
        assert!(poll!(&mut last).is_pending(), "waiters are served in order");
        let next = next.await.expect("its turn");

        second.mark_refused();
        drop(second);
        drop(next);
        assert!(last.await.is_some());

        let fixed = CongestionWindow::new(WindowLimits::fixed(1, QueueOrder::Fifo));
        let permit = fixed.try_acquire();
        assert!(fixed.acquire(timeout).await.is_none(), "too long");
        drop(permit);
        assert!(fixed.acquire(timeout).await.is_some());
    }
}
