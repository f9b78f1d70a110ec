//! The only module that reads the system clocks.

use std::{
    sync::Arc,
    time::{Instant, SystemTime, UNIX_EPOCH},
};

use umbel_actors::ports::Clock;
use umbel_cluster::SharedTime;
use umbel_core::time::{Tick, Timestamp};

/// The system clocks, and the cluster time that is derived from other nodes.
#[derive(Debug)]
pub struct SystemClock {
    started_at: Instant,
    shared_time: Arc<SharedTime>,
}

impl SystemClock {
    /// Ticks count from here.
    pub fn start() -> Self {
        Self {
            started_at: Instant::now(),
            shared_time: Arc::default(),
        }
    }

    /// Returns the handle that collects the clock readings of other nodes.
    pub fn cluster(&self) -> Arc<SharedTime> {
        Arc::clone(&self.shared_time)
    }
}

impl Clock for SystemClock {
    #[expect(
        clippy::disallowed_methods,
        reason = "this is the one place that reads the wall clock"
    )]
    fn wall(&self) -> Timestamp {
        // A clock before 1970 is broken; 0 keeps the node running, and documents show it.
        let since_epoch = SystemTime::now()
            .duration_since(UNIX_EPOCH)
            .unwrap_or_default();
        Timestamp::from_millis(u64::try_from(since_epoch.as_millis()).unwrap_or(u64::MAX))
    }

    fn shared(&self) -> Timestamp {
        self.shared_time.now().unwrap_or_else(|| self.wall())
    }

    fn tick(&self) -> Tick {
        Tick::from_millis(u64::try_from(self.started_at.elapsed().as_millis()).unwrap_or(u64::MAX))
    }
}
