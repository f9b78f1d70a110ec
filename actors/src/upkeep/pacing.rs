//! Limits an owner's timers and connection checks, so that they do not starve connects.
//!
//! A failed gateway makes the timers of all its clients due together. Connects share the CPU and the
//! log with them, and the connect window shrinks as latency grows. A long queue of timers would
//! therefore hold that window at its minimum until every client has been marked offline.

use std::{sync::Arc, time::Duration};

use tokio::time::Instant;

use crate::shard::{Shard, common::Common};

/// Concurrent connects from which an owner is in a connect storm.
const STORM_CONNECTS: u16 = 64;
/// Connects complete in batches, so a storm has short gaps.
const STORM_GAP_MAX: Duration = Duration::from_secs(2);

#[derive(Clone, Copy, Debug)]
pub(super) struct Limits {
    /// Timer commands in flight on this node.
    timers_max: usize,
    /// Connections that gateway sweeps check per tick. A check needs no commit.
    pub(super) checks_max: usize,
}

const NORMAL: Limits = Limits {
    timers_max: 1_024,
    checks_max: 4_096,
};
const STORM: Limits = Limits {
    timers_max: 64,
    checks_max: 1_024,
};

impl Limits {
    /// Each shard has its own share, so a stalled shard does not block the others.
    pub(super) fn timers_per_shard(self, shards: &[Arc<Shard>]) -> usize {
        let served_shards = shards
            .iter()
            .filter(|shard| shard.recovered_term().is_some());
        self.timers_max.div_ceil(served_shards.count().max(1))
    }
}

#[derive(Default)]
pub(super) struct Pacer {
    last_storm_at: Option<Instant>,
}

impl Pacer {
    pub(super) fn limits(&mut self, common: &Common) -> Limits {
        if common.connect_window.has_waiters()
            || common.connect_window.in_flight() >= STORM_CONNECTS
        {
            self.last_storm_at = Some(Instant::now());
        }

        match self.last_storm_at {
            Some(at) if at.elapsed() < STORM_GAP_MAX => STORM,
            _ => NORMAL,
        }
    }
}
