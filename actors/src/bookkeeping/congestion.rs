//! Congestion window: a concurrency limit that adapts to latency (AIMD).
//!
//! Under overload every request is late, so callers time out and retry, and the node does only
//! wasted work. The window shrinks when requests are slow, and grows while they are fast and it is
//! full. Excess requests wait in a cheap FIFO queue.

use std::time::Duration;

use parking_lot::Mutex;
use tokio::{
    sync::{Semaphore, SemaphorePermit},
    time::{Instant, timeout},
};

/// Multiplicative decrease factor.
const DECREASE_FACTOR: f64 = 0.7;

/// Maximum queue time. The request is then rejected as retryable, because its client may soon time
/// out.
pub(crate) const QUEUE_TIMEOUT: Duration = Duration::from_secs(5);

/// Initial size and bounds of a window.
#[derive(Clone, Copy, Debug)]
pub(crate) struct WindowLimits {
    pub(crate) first: u16,
    pub(crate) min: u16,
    pub(crate) max: u16,
    /// Latency at or above this signals congestion.
    pub(crate) quick: Duration,
}

impl WindowLimits {
    /// A window of constant size.
    pub(crate) const fn fixed(size: u16) -> Self {
        Self {
            first: size,
            min: size,
            max: size,
            quick: Duration::MAX,
        }
    }
}

pub(crate) struct CongestionWindow {
    sizes: WindowLimits,
    turns: Semaphore,
    state: Mutex<State>,
}

struct State {
    size: f64,
    /// Total permits, held or free. Those above `size` are discarded on release.
    turns: u16,
    /// Time of the last decrease.
    cut: Option<Instant>,
}

/// A permit, released on drop.
pub(crate) struct WindowPermit<'a> {
    window: &'a CongestionWindow,
    permit: Option<SemaphorePermit<'a>>,
    since: Instant,
    is_refused: bool,
}

impl CongestionWindow {
    pub(crate) fn new(sizes: WindowLimits) -> Self {
        Self {
            sizes,
            turns: Semaphore::new(sizes.first.into()),
            state: Mutex::new(State {
                size: sizes.first.into(),
                turns: sizes.first,
                cut: None,
            }),
        }
    }

    /// Waits up to `patience` for a permit.
    pub(crate) async fn acquire(&self, patience: Duration) -> Option<WindowPermit<'_>> {
        // The semaphore is never closed.
        let permit = timeout(patience, self.turns.acquire()).await.ok()?.ok()?;
        Some(self.wrap_permit(permit))
    }

    pub(crate) fn try_acquire(&self) -> Option<WindowPermit<'_>> {
        Some(self.wrap_permit(self.turns.try_acquire().ok()?))
    }

    fn wrap_permit<'a>(&'a self, permit: SemaphorePermit<'a>) -> WindowPermit<'a> {
        WindowPermit {
            window: self,
            permit: Some(permit),
            since: Instant::now(),
            is_refused: false,
        }
    }

    fn release(&self, permit: SemaphorePermit<'_>, since: Instant, is_refused: bool) {
        let now = Instant::now();
        let mut state = self.state.lock();
        if is_refused || now.duration_since(since) >= self.sizes.quick {
            // Ignore requests that started before the last decrease.
            if state.cut.is_none_or(|cut| since > cut) {
                state.size = (state.size * DECREASE_FACTOR).max(self.sizes.min.into());
                state.cut = Some(now);
            }
        } else if self.turns.available_permits() == 0 {
            // Slow start doubles the window per round until the first congestion. After that it
            // grows by one per round.
            let more = match state.cut {
                None => 1.0,
                Some(_) => 1.0 / state.size,
            };
            state.size = (state.size + more).min(self.sizes.max.into());
        }
        #[expect(
            clippy::cast_possible_truncation,
            clippy::cast_sign_loss,
            reason = "clamped between two `u16` values"
        )]
        let wanted = state.size as u16;
        if state.turns > wanted {
            state.turns -= 1;
            permit.forget();
        } else {
            self.turns.add_permits((wanted - state.turns).into());
            state.turns = wanted;
        }
    }
}

impl WindowPermit<'_> {
    /// Marks the request as rejected for overload, which signals congestion.
    pub(crate) const fn refused(&mut self) {
        self.is_refused = true;
    }
}

impl Drop for WindowPermit<'_> {
    fn drop(&mut self) {
        if let Some(permit) = self.permit.take() {
            self.window.release(permit, self.since, self.is_refused);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::{collections::VecDeque, time::Duration};

    use futures_util::poll;
    use tokio::time::advance;

    use super::*;

    const SIZES: WindowLimits = WindowLimits {
        first: 8,
        min: 2,
        max: 1_000,
        quick: Duration::from_millis(500),
    };

    /// Saturates a simulated node that completes `capacity` requests per second. Returns the
    /// steady-state concurrency.
    async fn settled(window: &CongestionWindow, capacity: u32) -> usize {
        let mut turns = VecDeque::new();
        for _ in 0..20_000 {
            while let Some(turn) = window.try_acquire() {
                turns.push_back(turn);
            }
            advance(Duration::from_secs(1) / capacity).await;
            turns.pop_front();
        }
        turns.len()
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
    async fn an_underused_window_does_not_grow() {
        let window = CongestionWindow::new(SIZES);
        for _ in 0..100 {
            drop(window.try_acquire());
        }
        let all: Vec<_> = std::iter::from_fn(|| window.try_acquire()).collect();
        assert_eq!(all.len(), usize::from(SIZES.first));
    }

    #[tokio::test(start_paused = true)]
    async fn waiters_are_fifo_and_a_rejection_shrinks_the_window() {
        let sizes = WindowLimits {
            min: 1,
            ..WindowLimits::fixed(2)
        };
        let window = CongestionWindow::new(sizes);
        let (first, mut second) = (window.try_acquire(), window.try_acquire().expect("free"));
        let patience = Duration::from_secs(5);
        let (mut next, mut last) = (
            Box::pin(window.acquire(patience)),
            Box::pin(window.acquire(patience)),
        );
        assert!(poll!(&mut next).is_pending());
        assert!(poll!(&mut last).is_pending());
        drop(first);
        assert!(poll!(&mut last).is_pending(), "waiters are served in order");
        let next = next.await.expect("its turn");
        second.refused();
        drop(second);
        drop(next);
        assert!(last.await.is_some());

        let fixed = CongestionWindow::new(WindowLimits::fixed(1));
        let held = fixed.try_acquire();
        assert!(fixed.acquire(patience).await.is_none(), "too long");
        drop(held);
        assert!(fixed.acquire(patience).await.is_some());
    }
}
