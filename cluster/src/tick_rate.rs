//! Adaptive polling of the Raft groups: fast during leadership changes, slow when idle.
//!
//! Votes and broken links are signaled immediately, so polling only has to detect silent failures.
//! This keeps idle CPU use low.

use std::time::Duration;

use tokio::{
    sync::watch,
    time::{Instant, sleep_until},
};

/// Duration of fast polling after a change. It covers the election, its first entry and a second
/// candidate.
const FAST_POLL_PERIOD: Duration = Duration::from_secs(3);

/// The deadline until which polling is fast.
#[derive(Debug)]
pub(crate) struct PollRate(watch::Sender<Instant>);

impl PollRate {
    /// Starts in fast mode, because startup involves elections.
    pub(crate) fn new() -> Self {
        Self(watch::Sender::new(Instant::now() + FAST_POLL_PERIOD))
    }

    /// Wakes all pollers and switches to fast polling.
    pub(crate) fn start_fast_polling(&self) {
        self.0.send_replace(Instant::now() + FAST_POLL_PERIOD);
    }

    /// Creates a timer with the fast interval `fast_interval` and the slow interval `idle_interval`.
    pub(crate) fn interval(
        &self,
        fast_interval: Duration,
        idle_interval: Duration,
    ) -> AdaptiveInterval {
        AdaptiveInterval {
            boost_until: self.0.subscribe(),
            last_tick: Instant::now(),
            fast_interval,
            idle_interval: idle_interval.max(fast_interval),
        }
    }
}

/// The timer of one poller.
pub(crate) struct AdaptiveInterval {
    boost_until: watch::Receiver<Instant>,
    last_tick: Instant,
    fast_interval: Duration,
    idle_interval: Duration,
}

impl AdaptiveInterval {
    /// Waits for the next tick and returns its scheduled time.
    pub(crate) async fn tick(&mut self) -> Instant {
        let fast_deadline = self.last_tick + self.fast_interval;
        if *self.boost_until.borrow_and_update() <= self.last_tick {
            let idle_deadline = self.last_tick + self.idle_interval;
            tokio::select! {
                () = sleep_until(idle_deadline) => {
                    self.last_tick = Instant::now();
                    return idle_deadline;
                },
                // An error means that the sender was dropped.
                changed = self.boost_until.changed() => if changed.is_err() { sleep_until(idle_deadline).await },
            }
        }

        let due_at = fast_deadline.max(Instant::now());
        sleep_until(due_at).await;
        self.last_tick = Instant::now();
        due_at
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::advance;

    use super::*;

    const ALERT: Duration = Duration::from_millis(20);
    const CALM: Duration = Duration::from_millis(150);

    #[tokio::test(start_paused = true)]
    async fn polling_is_slow_when_idle_and_wakes_on_a_change() {
        let attention = PollRate::new();
        let mut looks = attention.interval(ALERT, CALM);
        let start = Instant::now();
        looks.tick().await;
        assert_eq!(start.elapsed(), ALERT, "polling is fast at startup");
        advance(FAST_POLL_PERIOD).await;
        looks.tick().await;
        let calm = Instant::now();
        looks.tick().await;
        assert_eq!(calm.elapsed(), CALM);

        let changed = async {
            tokio::time::sleep(CALM / 2).await;
            attention.start_fast_polling();
        };
        let since = Instant::now();
        tokio::join!(looks.tick(), changed);
        assert_eq!(since.elapsed(), CALM / 2, "a change wakes the poller");
        let since = Instant::now();
        looks.tick().await;
        assert_eq!(since.elapsed(), ALERT);
    }
}
