//! Per-node maintenance task: takes snapshots, rebuilds damaged shards and updates metrics.
//!
//! It handles one shard at a time, because a snapshot reads a whole shard and a checkpoint syncs
//! all shards.

use std::{
    collections::BTreeMap,
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use tokio::{task::JoinSet, time::Instant};
use umbel_core::ids::ShardId;
use umbel_storage::{
    log::{GroupId, LogError},
    space::WritePurpose,
};

use crate::{
    metrics::{ShardMetrics, Totals},
    raft::{
        group::{Group, GroupDeps},
        rpc::{RaftRequest, RaftResponse},
    },
    replicas::LocalReplicas,
};

/// Maximum rebuilds per shard. Repeated corruption needs an operator to check the disk.
const REBUILDS_MAX: u32 = 5;

/// Stop reason for a restart after a full disk or an unreadable page.
const REOPENING: &str = "the state store is being reopened";
/// Stop reason for a shard with damaged rows or a damaged log.
const REBUILDING: &str = "the state is being rebuilt";

/// Retry interval for moving shards off a full disk. Keeps shards from circulating when all disks
/// are full.
const HANDOVER_RETRY_INTERVAL: Duration = Duration::from_secs(15);

pub(crate) struct MaintenanceTask {
    /// All shards of the node.
    pub(crate) replicas: Arc<LocalReplicas>,
    pub(crate) deps: GroupDeps,
    pub(crate) meters: Arc<ShardMetrics>,
    /// Rebuilds per shard since the node started.
    pub(crate) rebuilds: BTreeMap<ShardId, u32>,
    /// Snapshots that failed, and when to try again.
    pub(crate) retry_at: BTreeMap<ShardId, Instant>,
    /// Earliest time of the next attempt to move shards off a full disk.
    pub(crate) next_handover_at: Instant,
}

impl MaintenanceTask {
    /// Runs the maintenance loop until it is aborted.
    pub(crate) async fn run(mut self) {
        loop {
            let next_round =
                umbel_storage::polling::sleep(self.deps.config.snapshots.check_interval);
            self.update_metrics();
            self.replicas.is_restarting.store(true, Ordering::SeqCst);
            self.resume().await;
            self.rebuild_damaged().await;
            self.replicas.is_restarting.store(false, Ordering::SeqCst);
            self.replace_damaged().await;
            self.hand_over_if_disk_full();
            self.take_snapshots().await;
            next_round.await;
        }
    }

    fn update_metrics(&self) {
        // Polling is required to detect a hung sync.
        let _stats = self.deps.log.sync_stats();

        let mut totals = Totals::default();
        for shard in self.replicas.all().values() {
            totals.queued_commands += shard.queue.len();
            if let Some(group) = shard.group() {
                group.quarantine_if_stopped();
                totals.on_probation += usize::from(group.is_on_probation());
            }
            if shard.is_quarantined() {
                totals.quarantined += 1;
            } else if shard.term().is_some() {
                totals.owned += 1;
            } else {
                totals.not_owned += 1;
            }
        }

        self.meters.set_totals(totals);
    }

    /// Restarts shards after a full disk or an unreadable page. Reopening the state store can lose rows, so the groups
    /// restart as after a crash and replay their logs.
    async fn resume(&self) {
        if self.deps.log.admits(WritePurpose::Replication).is_err() {
            return;
        }

        let replicas = self.replicas.all();
        let mut shards_to_restart: Vec<_> = replicas
            .values()
            .filter(|shard| shard.needs_disk_space())
            .collect();
        if self.deps.state.is_stalled() {
            let running_shards = replicas.values().filter(|shard| shard.group().is_some());
            // Stop the groups first, so that no owner reads rolled-back rows.
            let mut stop_tasks = JoinSet::new();
            for shard in running_shards.map(Arc::clone) {
                stop_tasks.spawn(async move { shard.stop(REOPENING.to_owned()).await });
            }
            while stop_tasks.join_next().await.is_some() {}

            let state = Arc::clone(&self.deps.state);
            if let Err(error) = umbel_storage::spawn_blocking(move || state.resume()).await {
                tracing::error!(%error, "cannot reopen the state store");
            }
            // The store's failure may also have kept shards from starting.
            shards_to_restart = replicas.values().collect();
        }

        for shard in shards_to_restart {
            shard.restart(REOPENING, self.deps.clone()).await;
        }
    }

    /// Rebuilds running shards with damaged rows from their log.
    async fn rebuild_damaged(&mut self) {
        for id in self.deps.state.damaged() {
            let Some(shard) = self.replicas.get(id) else {
                continue;
            };
            // A shard that did not start stays down: the reason has not gone away.
            if shard.group().is_none() {
                continue;
            }

            let rebuilds = self.rebuilds.entry(id).or_default();
            if *rebuilds < REBUILDS_MAX {
                *rebuilds += 1;
                shard.restart(REBUILDING, self.deps.clone()).await;
                self.meters.rebuilt();
            } else {
                let reason = format!("its state was damaged again after {REBUILDS_MAX} rebuilds");
                shard.stop(reason).await;
            }
        }
    }

    /// Transfers shard ownership away while the disk is full, because this node rejects all writes.
    fn hand_over_if_disk_full(&mut self) {
        let is_full = matches!(self.deps.log.admit(), Err(LogError::Full));
        if !is_full || self.deps.mux.is_none() || Instant::now() < self.next_handover_at {
            return;
        }
        self.next_handover_at = Instant::now() + HANDOVER_RETRY_INTERVAL;
        for shard in self.replicas.all().values() {
            let is_owned = shard.term().is_some();
            if let Some(group) = shard.group().filter(|_| is_owned) {
                tokio::spawn(group.transfer_to_any());
            }
        }
    }

    /// Erases damaged replicas so that the owner can restore them. The owner must first confirm a
    /// quorum *without* this replica, so data that exists only on damaged replicas is never
    /// discarded (F15).
    async fn replace_damaged(&mut self) {
        let Some(mux) = self.deps.mux.clone() else {
            return;
        };
        // Erasing fails on a full disk. The owner retries until there is space.
        if self.deps.log.admits(WritePurpose::Maintenance).is_err() {
            return;
        }

        for (id, shard) in self.replicas.all().iter() {
            let Some(leader) = shard.take_wanted() else {
                continue;
            };
            let rebuilds = self.rebuilds.entry(*id).or_default();
            if !shard.is_quarantined() || *rebuilds > REBUILDS_MAX {
                continue;
            }

            if *rebuilds == REBUILDS_MAX {
                // Log only once.
                *rebuilds += 1;
                tracing::error!(
                    shard = %id,
                    most = REBUILDS_MAX,
                    "a replica was damaged repeatedly and will not be rebuilt again: check the disk, then restart the node"
                );
                continue;
            }

            if !shard.is_replaceable() {
                if shard.group().is_some() {
                    *rebuilds += 1;
                    shard.restart(REBUILDING, self.deps.clone()).await;
                    self.meters.rebuilt();
                }
                continue;
            }

            let timeout = self.deps.config.election_max;
            let response = mux.call(
                leader,
                u64::from(id.0),
                &RaftRequest::CheckLease,
                None,
                timeout,
            );
            if !matches!(response.await, Ok(RaftResponse::Done(true))) {
                continue;
            }

            *rebuilds += 1;
            tracing::warn!(
                shard = %id,
                node = leader.0,
                attempt = *rebuilds,
                most = REBUILDS_MAX,
                "rebuilding a damaged replica from the shard owner"
            );
            if let Err(error) = shard.erase_and_restart(self.deps.clone()).await {
                tracing::error!(shard = %id, %error, "cannot erase a damaged replica");
                if self.deps.log.admits(WritePurpose::Maintenance).is_err() {
                    // The disk filled meanwhile, so do not count this attempt.
                    *rebuilds -= 1;
                }
                continue;
            }
            self.meters.rebuilt();
        }
    }

    async fn take_snapshots(&mut self) {
        let to_purge = self.deps.log.groups_to_purge();
        for shard in self.replicas.all().values() {
            let Some(group) = shard.group() else { continue };
            let needs_purge = to_purge.contains(&GroupId(u64::from(shard.id.0)));
            if self.is_due(shard.id, &group, needs_purge).await {
                self.take_snapshot(shard.id, &group, needs_purge).await;
            }
        }
    }

    async fn is_due(&self, shard: ShardId, group: &Group, needs_purge: bool) -> bool {
        let policy = self.deps.config.snapshots;
        let progress = group.progress();
        let entries_since_snapshot = progress
            .applied_index
            .saturating_sub(progress.snapshot_index.unwrap_or(0));
        let is_due_for_size = |snapshot_bytes| {
            policy.is_due(
                entries_since_snapshot,
                progress.bytes_since_snapshot,
                snapshot_bytes,
            )
        };

        // The size is read from the disk only if it can change the result.
        let due = group.take_snapshot_request()
            || (needs_purge && entries_since_snapshot > policy.tail_entries)
            || (is_due_for_size(0) && is_due_for_size(group.snapshot_bytes().await));
        due && !group.is_quarantined()
            && self
                .retry_at
                .get(&shard)
                .is_none_or(|at| *at <= Instant::now())
    }

    async fn take_snapshot(&mut self, shard: ShardId, group: &Group, needs_purge: bool) {
        let started_at = Instant::now();
        let outcome = group.snapshot(needs_purge).await;
        self.meters.snapshot(outcome.is_ok(), started_at.elapsed());

        match outcome {
            Ok(()) => {
                self.retry_at.remove(&shard);
                tracing::debug!(%shard, took = ?started_at.elapsed(), "snapshot taken");
            },
            Err(error) => {
                self.retry_at.insert(
                    shard,
                    Instant::now() + self.deps.config.snapshots.retry_delay,
                );
                tracing::warn!(%shard, damage = %error, "snapshot failed; the Raft log is not compacted");
            },
        }
    }
}
