//! Paces the closing of lost connections.
//!
//! Ending a session costs much more than noticing the loss. The scheduler is FIFO, so a fleet that
//! drops at once would delay every other task until all of its sessions have ended. The excess
//! connections therefore sleep, and the pacer wakes them in small batches.

use std::{collections::VecDeque, time::Duration};

use parking_lot::Mutex;
use tokio::{
    sync::Notify,
    task::yield_now,
    time::{Instant, sleep},
};

use super::SlotIndex;

/// Connections per [`INTERVAL`] that close without waiting.
const IMMEDIATE_MAX: usize = 128;
const INTERVAL: Duration = Duration::from_millis(10);
/// Tokio resumes a task that yields after at most 61 others. A larger batch would outrun the closes.
const BATCH_SIZE: usize = 32;
/// The pacer slows down for at most this long while further connections are lost.
const SLOWDOWN_MAX: Duration = Duration::from_secs(3);

#[derive(Debug, Default)]
pub(crate) struct ClosePacer {
    state: Mutex<State>,
    has_work: Notify,
}

#[derive(Debug, Default)]
struct State {
    /// `None` until the pacer runs.
    interval_start: Option<Instant>,
    immediate_closes: usize,
    /// One entry per deferred close. An entry whose connection has closed causes a harmless wake-up.
    waiting: VecDeque<SlotIndex>,
}

impl ClosePacer {
    /// Returns whether a lost connection must wait for its next wake-up before it closes.
    pub(crate) fn defer(&self, slot: SlotIndex) -> bool {
        let mut state = self.state.lock();
        let Some(start) = state.interval_start else {
            return false;
        };
        if start.elapsed() >= INTERVAL {
            state.interval_start = Some(Instant::now());
            state.immediate_closes = 0;
        }
        if state.immediate_closes < IMMEDIATE_MAX {
            state.immediate_closes += 1;
            return false;
        }

        state.waiting.push_back(slot);
        self.has_work.notify_one();
        true
    }

    /// Calls `wake` for each deferred connection. Never returns.
    pub(super) async fn run(&self, wake: impl Fn(SlotIndex)) {
        self.state.lock().interval_start = Some(Instant::now());
        loop {
            self.has_work.notified().await;
            let started_at = Instant::now();
            let mut previous_remaining = 0;
            while let Some(remaining) = self.wake_batch(&wake) {
                // A growing queue means that live connections may still wait behind lost ones.
                if remaining > previous_remaining && started_at.elapsed() < SLOWDOWN_MAX {
                    sleep(INTERVAL).await;
                } else {
                    yield_now().await;
                }
                previous_remaining = remaining;
            }
        }
    }

    /// Returns the number of connections that still wait, or `None` if none was waiting.
    fn wake_batch(&self, wake: impl Fn(SlotIndex)) -> Option<usize> {
        let mut state = self.state.lock();
        let count = state.waiting.len().min(BATCH_SIZE);
        let batch: Vec<_> = state.waiting.drain(..count).collect();
        let remaining = state.waiting.len();
        drop(state);

        batch.into_iter().for_each(wake);
        (count > 0).then_some(remaining)
    }
}
