//! All shards of a node, as one [`Ledger`].

mod hosting;
mod scrub;

use std::{
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use parking_lot::Mutex;
use tokio::{
    sync::Semaphore,
    task::{JoinHandle, JoinSet},
    time::Instant,
};
use umbel_core::{
    ids::{ShardId, Term},
    supervision::critical,
};
use umbel_storage::{
    Boot, Ledger, Pairs, ProposeError, ReadError, Receipt, Table, Write, ledger::TransferHook,
    log::GroupLog, state::State,
};

pub use crate::raft::group::{ChangeError, Changed, Members};
use crate::{
    codec,
    config::Config,
    error::StartError,
    group_handler::GroupHandler,
    identity,
    link::{Service, Transport},
    maintenance::MaintenanceTask,
    metrics::ShardMetrics,
    queue::Proposal,
    raft::{
        Fatal,
        group::{GroupDeps, StartMode},
        mux::Mux,
        snapshot_transfer::receiver::Receiver,
    },
    replicas::LocalReplicas,
    rollback_guard::{self, RollbackGuard},
    shard::Shard,
    status::ShardStatus,
    tick_rate::PollRate,
    ticker,
};

/// Shards that start at the same time. Each may replay its log in portions of up to 64 entries: this bounds the
/// memory of a start.
const STARTING_MAX: usize = 8;
/// Time that shutdown waits for in-flight work.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(10);

/// The shards of this node: durable, ordered writes through Raft, and local reads.
///
/// A node without a transport has all shards and is their only voter. A node with a transport has
/// the replicas on its disk and those added with [`Shards::host`].
///
/// Dropping it without [`Shards::shutdown`] is equivalent to a crash: no acknowledged write is
/// lost.
pub struct Shards {
    config: Arc<Config>,
    boot: Boot,
    replicas: Arc<LocalReplicas>,
    deps: GroupDeps,
    log: Arc<dyn GroupLog>,
    state: Arc<dyn State>,
    metrics: Arc<ShardMetrics>,
    stopping: AtomicBool,
    batchers: Mutex<JoinSet<()>>,
    /// The maintenance task, the rollback guard and the ticker.
    tasks: Mutex<Vec<JoinHandle<()>>>,
    /// Serializes adding and removing replicas.
    hosting_lock: tokio::sync::Mutex<()>,
}

impl Shards {
    /// Starts this node's groups. Returns when all are running or quarantined. Use
    /// [`Shards::settled`] to wait for ownership. `on_fatal` is called when durability is no longer
    /// guaranteed and must exit the process.
    pub async fn start(
        config: Config,
        log: Arc<dyn GroupLog>,
        state: Arc<dyn State>,
        transport: Option<Arc<dyn Transport>>,
        on_fatal: Fatal,
    ) -> Result<Arc<Self>, StartError> {
        config.check()?;
        identity::check(config.identity(), log.as_ref()).await?;
        let boot = match config.boot {
            Some(boot) => boot,
            None => identity::begin_boot(log.as_ref()).await?,
        };

        let config = Arc::new(config);
        let deps = GroupDeps {
            log: Arc::clone(&log),
            state: Arc::clone(&state),
            on_fatal,
            config: Arc::clone(&config),
            mux: transport.map(|transport| Mux::new(transport, config.election_max)),
            transfer_hook: Arc::default(),
        };
        let shards = Arc::new(Self {
            config,
            boot,
            replicas: Arc::default(),
            deps,
            log,
            state,
            metrics: Arc::new(ShardMetrics::new()),
            stopping: AtomicBool::new(false),
            batchers: Mutex::default(),
            tasks: Mutex::default(),
            hosting_lock: tokio::sync::Mutex::default(),
        });

        for shard in start_all(&shards.deps, shards.found_on_disk()).await? {
            shards.register_replica(shard);
        }
        shards.start_background_tasks()?;
        Ok(shards)
    }

    /// Starts the background tasks and registers the RPC handlers.
    fn start_background_tasks(&self) -> Result<(), StartError> {
        let maintenance = MaintenanceTask {
            replicas: Arc::clone(&self.replicas),
            deps: self.deps.clone(),
            meters: Arc::clone(&self.metrics),
            rebuilds: BTreeMap::new(),
            retry_at: BTreeMap::new(),
            next_handover_at: Instant::now(),
        };
        let mut tasks = self.tasks.lock();
        tasks.push(tokio::spawn(critical(
            "shard_maintenance",
            maintenance.run(),
        )));

        if let Some(mux) = &self.deps.mux {
            let guard = RollbackGuard::new(
                self.boot,
                Arc::clone(&self.log),
                Arc::clone(&self.replicas),
                mux,
            );
            let guard = Arc::new(guard.map_err(StartError::IdentityUnknown)?);
            let handler = GroupHandler::new(&self.replicas, mux, &guard);
            let guard_task = rollback_guard::run(guard, mux.transport().peers());
            tasks.push(tokio::spawn(critical("rollback_guard", guard_task)));

            mux.transport().serve(Service::Raft, Arc::new(handler));
            let receiver = Receiver(Arc::downgrade(&self.replicas));
            mux.transport().serve(Service::Bulk, Arc::new(receiver));

            let replicas = Arc::clone(&self.replicas);
            let heartbeat_interval = self.config.heartbeat;
            let log = Arc::clone(&self.log);
            let ticker = ticker::run(replicas, Arc::clone(mux), log, heartbeat_interval);
            tasks.push(tokio::spawn(critical("raft_ticker", ticker)));
        }
        Ok(())
    }

    /// Combines the heartbeats of idle shards from now on. Call it once every node runs this release.
    pub fn enable_heartbeat_rounds(&self) {
        if let Some(mux) = &self.deps.mux {
            mux.uses_heartbeat_rounds.store(true, Ordering::Relaxed);
        }
    }

    /// `None` on a standalone node.
    pub(crate) fn poll_rate(&self) -> Option<Arc<PollRate>> {
        let mux = self.deps.mux.as_ref()?;
        Some(Arc::clone(mux.poll_rate()))
    }

    /// This node's current incarnation.
    pub fn boot(&self) -> Boot {
        self.boot
    }

    /// Waits until this node owns every shard of which it is the sole voter.
    pub async fn settled(&self) {
        for shard in self.replicas.all().values() {
            if let Some(group) = shard.group() {
                group.wait_for_self_election().await;
            }
        }
    }

    /// Returns the number of owned shards, and how many of them reject writes because no quorum
    /// stores them.
    pub fn count_owned_and_rejecting(&self) -> (usize, usize) {
        let hosted_shards = self.replicas.all();
        let groups = hosted_shards.values().filter_map(|shard| shard.group());
        let owned_groups: Vec<_> = groups.filter(|group| group.term().is_some()).collect();
        let rejecting_groups = owned_groups.iter().filter(|group| group.refuses_writes());
        (owned_groups.len(), rejecting_groups.count())
    }

    /// The status of every local replica.
    pub fn status(&self) -> Vec<ShardStatus> {
        let hosted = self.replicas.all();
        hosted.values().map(|shard| shard.status()).collect()
    }

    /// Rejects new proposals, drains the queues and stops the groups.
    pub async fn shutdown(&self) {
        if self.stopping.swap(true, Ordering::AcqRel) {
            return;
        }

        let hosted = self.replicas.all();
        for shard in hosted.values() {
            shard.queue.close();
        }
        let mut batchers = std::mem::take(&mut *self.batchers.lock());
        let drained = tokio::time::timeout(DRAIN_TIMEOUT, async {
            while batchers.join_next().await.is_some() {}
        });
        if drained.await.is_err() {
            tracing::warn!("stopping with commands in flight: their outcome is unknown");
            batchers.abort_all();
        }

        self.end_tasks();
        let mut shutdowns = JoinSet::new();
        for group in hosted.values().filter_map(|shard| shard.group()) {
            shutdowns.spawn(async move { group.shutdown().await });
        }
        let stopped = tokio::time::timeout(DRAIN_TIMEOUT, async {
            while shutdowns.join_next().await.is_some() {}
        });
        if stopped.await.is_err() {
            tracing::warn!("timed out stopping Raft groups: the disk does not respond");
        }

        self.final_checkpoint().await;
    }

    fn end_tasks(&self) {
        for task in self.tasks.lock().drain(..) {
            task.abort();
        }
    }

    /// Makes the state durable, so that the next start has nothing to replay. This is only an
    /// optimization: the log has all the data.
    async fn final_checkpoint(&self) {
        // One call makes the rows of all shards durable, but it needs an undamaged shard.
        let hosted = self.replicas.all();
        let Some(shard) = hosted.values().find(|shard| !shard.is_quarantined()) else {
            return;
        };

        let state = Arc::clone(&self.state);
        let id = shard.id;
        let outcome = umbel_storage::spawn_blocking(move || {
            state.flush();
            state.checkpoint(id).map(drop)
        })
        .await;
        match outcome {
            Ok(Ok(())) => {},
            Ok(Err(error)) => tracing::warn!(%error, "the final checkpoint failed"),
            Err(error) => tracing::warn!(%error, "the final checkpoint task failed"),
        }
    }

    fn admit(
        &self,
        shard: ShardId,
        term: Term,
        writes: Vec<Write>,
    ) -> Result<Receipt, ProposeError> {
        let command_bytes = codec::estimated_bytes(&writes);
        let shard = self.replicas.get(shard).ok_or(ProposeError::NotOwner)?;
        if self.stopping.load(Ordering::Acquire) {
            return Err(ProposeError::Unknown);
        }
        if command_bytes > self.config.limits.command_bytes_max {
            return Err(ProposeError::TooLarge);
        }
        if shard.is_quarantined() {
            return Err(ProposeError::Quarantined);
        }
        if shard.term() != Some(term) {
            return Err(ProposeError::NotOwner);
        }
        if self.log.admit().is_err() {
            return Err(ProposeError::StorageFull);
        }

        let (result_tx, receipt) = Receipt::pending();
        shard.queue.push(Proposal {
            term,
            writes,
            bytes: command_bytes,
            result_tx,
            proposed_at: Instant::now(),
        })?;
        Ok(receipt)
    }

    /// Fails for a quarantined or missing shard.
    fn ensure_readable(&self, shard: ShardId, table: Table) -> Result<(), ReadError> {
        let replica = self.replicas.with(shard, |replica| {
            replica
                .is_quarantined()
                .then(|| replica.quarantined().unwrap_or_default())
        });

        let reason = match replica {
            Some(None) => return Ok(()),
            Some(Some(reason)) => reason,
            None => "there is no such shard".to_owned(),
        };
        Err(ReadError::Damaged {
            table,
            detail: format!("shard {shard}: {reason}"),
        })
    }
}

impl Drop for Shards {
    fn drop(&mut self) {
        self.end_tasks();
    }
}

/// Starts the groups of several shards, a few at a time.
async fn start_all(
    deps: &GroupDeps,
    start_modes: Vec<(ShardId, StartMode)>,
) -> Result<Vec<Arc<Shard>>, StartError> {
    let semaphore = Arc::new(Semaphore::new(STARTING_MAX));
    let mut tasks = JoinSet::new();
    for (id, mode) in start_modes {
        let deps = deps.clone();
        let semaphore = Arc::clone(&semaphore);
        tasks.spawn(async move {
            // The semaphore is never closed. If it were, the shard would just start immediately.
            let permit = semaphore.acquire_owned().await.ok();
            let shard = Shard::start(id, deps.config.limits, deps, mode).await;
            drop(permit);
            Arc::new(shard)
        });
    }

    let mut shards = Vec::new();
    while let Some(started) = tasks.join_next().await {
        shards.push(started.map_err(|error| StartError::Task(error.to_string()))?);
    }
    Ok(shards)
}

impl Ledger for Shards {
    fn shards(&self) -> u16 {
        self.config.shards
    }

    fn term(&self, shard: ShardId) -> Option<Term> {
        self.replicas.with(shard, |shard| shard.term()).flatten()
    }

    fn leads(&self, shard: ShardId) -> bool {
        let is_leader_of =
            |shard: &Arc<Shard>| shard.group().is_some_and(|group| group.is_active_leader());
        self.replicas.with(shard, is_leader_of).unwrap_or(false)
    }

    fn hosts(&self, shard: ShardId) -> bool {
        let is_healthy = |shard: &Arc<Shard>| !shard.is_quarantined();
        self.replicas.with(shard, is_healthy).unwrap_or(false)
    }

    fn is_rebuilding(&self, id: ShardId) -> bool {
        let awaits_restart = self.replicas.get(id).is_some_and(|shard| {
            let is_damaged = shard.group().is_some() && self.state.damaged().contains(&id);
            is_damaged || shard.needs_disk_space() || self.state.is_stalled()
        });
        // A restart clears the conditions above, so check for it last.
        awaits_restart || self.replicas.is_restarting.load(Ordering::SeqCst)
    }

    fn set_transfer_hook(&self, hook: TransferHook) {
        self.deps.transfer_hook.get_or_init(|| hook);
    }

    fn propose(&self, shard: ShardId, term: Term, writes: Vec<Write>) -> Receipt {
        self.admit(shard, term, writes).unwrap_or_else(|error| {
            self.metrics.record_rejection(error);
            Receipt::ready(Err(error))
        })
    }

    fn get(&self, shard: ShardId, table: Table, key: &[u8]) -> Result<Option<Vec<u8>>, ReadError> {
        self.ensure_readable(shard, table)?;
        self.state.get(shard, table, key)
    }

    fn scan(
        &self,
        shard: ShardId,
        table: Table,
        prefix: &[u8],
        after: Option<&[u8]>,
        limit: usize,
    ) -> Result<Pairs, ReadError> {
        self.ensure_readable(shard, table)?;
        self.state.scan(shard, table, prefix, after, limit)
    }
}
