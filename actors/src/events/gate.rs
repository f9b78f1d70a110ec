//! The events of a shard change one batch at a time.

use tokio::sync::{Mutex, MutexGuard, Semaphore};

use crate::model::Refused;

/// Batches that wait for their turn. Each is a commit, so the last waits some seconds on a slow disk.
const WAITING_MAX: usize = 256;

pub(crate) struct EventGate {
    waiting: Semaphore,
    is_in_doubt: Mutex<bool>,
}

impl Default for EventGate {
    fn default() -> Self {
        Self {
            waiting: Semaphore::new(WAITING_MAX),
            is_in_doubt: Mutex::new(false),
        }
    }
}

impl EventGate {
    /// Waits for a turn, in the order of the calls. What it guards says whether an earlier commit may still be on its way.
    pub(crate) async fn enter(&self) -> Result<MutexGuard<'_, bool>, Refused> {
        let place = self.waiting.try_acquire();
        let _place = place.map_err(|_full| Refused::Overloaded)?;
        Ok(self.is_in_doubt.lock().await)
    }
}
