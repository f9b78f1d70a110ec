//! Follows shard ownership. An acquired shard is recovered, and a lost shard is
//! unloaded promptly.

use std::{collections::BTreeMap, sync::Arc};

use tokio::{
    sync::Semaphore,
    task::{self, JoinSet},
};
use tracing::{error, info};
use umbel_core::time::Tick;
use umbel_storage::nodes::{Owner, Reachability};

use super::{
    gateway_sweep,
    recovery::{self, RecoveryStats},
};
use crate::{
    bookkeeping::deduplication,
    shard::{Shard, common::Common},
};

/// Maximum number of recoveries that scan a page at once. Each occupies a worker thread for some
/// milliseconds, which delays clients.
const SCANS_MAX: usize = 4;

/// Running shard recoveries. Each has its own task, so a large or slow shard delays no timers.
/// Other recoveries wait only while [`SCANS_MAX`] shards process a page.
pub(crate) struct Recoveries {
    tasks: JoinSet<RecoveryStats>,
    scan_permits: Arc<Semaphore>,
    running: BTreeMap<task::Id, Arc<Shard>>,
    /// Number and totals of the recoveries that finished since the last log line.
    finished: (usize, RecoveryStats),
}

impl Recoveries {
    pub(crate) fn new() -> Self {
        Self {
            tasks: JoinSet::new(),
            scan_permits: Arc::new(Semaphore::new(SCANS_MAX)),
            running: BTreeMap::new(),
            finished: Default::default(),
        }
    }

    /// Starts recoveries of acquired shards and unloads lost shards.
    pub(crate) async fn reconcile(&mut self, common: &Common, shards: &[Arc<Shard>]) {
        if !common.is_serving() || common.is_stopping() {
            return;
        }

        let now = common.clock.tick();
        for shard in shards {
            let term = common.ledger.term(shard.id);
            if let Some(term) = term {
                shard.lease_lapse.end(now, shard.is_recovered(term));
            }

            // Ownership changes are handled after the recovery finishes.
            if self.is_running(shard) {
                continue;
            }
            match term {
                Some(term) if shard.is_recovered(term) || !shard.may_recover(now) => {},
                Some(_) => self.begin(shard),
                None if shard.is_unloaded() => {},
                None => {
                    unload_if_lost(shard, now);
                    // Unloading takes milliseconds, and a node can lose all its shards at once.
                    task::yield_now().await;
                },
            }
        }
    }

    fn is_running(&self, shard: &Arc<Shard>) -> bool {
        let mut running = self.running.values();
        running.any(|other| Arc::ptr_eq(other, shard))
    }

    fn begin(&mut self, shard: &Arc<Shard>) {
        let task_shard = Arc::clone(shard);
        let scan_permits = Arc::clone(&self.scan_permits);
        let task = self
            .tasks
            .spawn(async move { recovery::shard(&task_shard, &scan_permits).await });
        self.running.insert(task.id(), Arc::clone(shard));
    }

    /// Waits for a recovery to finish. Returns `None` if none is running.
    pub(crate) async fn next(&mut self) -> Option<()> {
        match self.tasks.join_next_with_id().await? {
            Ok((task, stats)) => {
                self.running.remove(&task);
                self.finished.0 += 1;
                self.finished.1 += stats;
            },
            Err(error) => {
                error!(error = %error, "shard recovery failed");
                if let Some(shard) = self.running.remove(&error.id()) {
                    shard.retry_recovery_at(shard.common.clock.tick() + recovery::RETRY_DELAY);
                }
            },
        }
        Some(())
    }

    /// Logs the recoveries since the last call, so that a failover produces one line.
    pub(crate) fn log_finished(&mut self) {
        let (shards, stats) = std::mem::take(&mut self.finished);
        if shards > 0 {
            let RecoveryStats {
                clients,
                changed,
                failed,
            } = stats;
            info!(shards, clients, changed, failed, "shards recovered");
        }
    }
}

/// Unloads a shard that this node no longer owns.
fn unload_if_lost(shard: &Arc<Shard>, now: Tick) {
    let nodes = &shard.common.nodes;
    // The shard can be lost before this node knows the new owner.
    let is_lost = shard.lease_lapse.mark_lapsed(now) && !shard.common.ledger.leads(shard.id);
    let is_moved = nodes
        .owner(shard.id)
        .is_some_and(|owner| owner.node != nodes.me());

    if is_moved || is_lost {
        let was_served = shard.recovered_term().is_some();
        shard.unload();
        if was_served {
            info!(shard = %shard.id, "this node no longer serves the shard");
        }
    }
}

/// Records which shards are currently served, by this node or a connected peer.
pub(super) fn record_served(common: &Common, shards: &[Arc<Shard>], now: Tick) {
    let peers = common.nodes.peers();
    let is_connected = |owner: Owner| {
        let mut connected = peers
            .iter()
            .filter(|peer| peer.reachability == Reachability::Connected);
        connected.any(|peer| peer.node == owner.node)
    };

    for shard in shards {
        if shard.term().is_ok() || common.nodes.owner(shard.id).is_some_and(is_connected) {
            shard.uptime.mark_served(now);
        }
    }
}

/// Runs gateway sweeps and prunes deduplication rows.
pub(super) fn maintain_shards(shards: &[Arc<Shard>], now: Tick, checks_max: usize) {
    let Some(first_shard) = shards.first() else {
        return;
    };
    // Client requests have priority.
    let mut checks_left = first_shard.common.in_flight.spare_permits().min(checks_max);
    for shard in shards {
        let Ok(term) = shard.term() else { continue };
        gateway_sweep::run_tick(shard, now, &mut checks_left);
        let ledger = shard.common.ledger.as_ref();
        deduplication::prune(ledger, shard.id, term, &shard.dedup, now);
    }
}
