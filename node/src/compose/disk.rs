//! A node's storage: the log, the state store and the shards on top of them.

use std::{process, sync::Arc, time::Duration};

use metrics_exporter_prometheus::PrometheusHandle;
use umbel_actors::tasks::{Next, Task, TaskHandle, TaskResult};
use umbel_cluster::{
    Config as ClusterConfig, Identity, RecoveryReport, Shards, StartError as ShardsError,
    begin_boot, check_map_replica, force_sole_voter,
    link::Transport,
    meta::{CatalogStore, ClusterIdentity, RowError, ShardGroups},
    missing_shards,
};
use umbel_core::{
    ids::{NodeId, ShardId},
    time::Timestamp,
};
use umbel_http::WaitingFor;
use umbel_storage::{
    Boot, Ledger, Nodes,
    log::{GroupLog, Log, LogOptions, OpenError},
    space::DiskSpace,
    state::{State, StateError},
    store::{StateOptions, StateStore},
};

use super::{disk_space, error::StartError, waiting::WaitingServers};
use crate::{
    config::Config,
    datadir::{self, DataDir},
    membership,
};

/// Rows per scrub step, and steps per interval. About 1,000 rows per second is a negligible load.
const SCRUB_ROWS: usize = 256;
const SCRUB_STEPS: usize = 4;
const SCRUB_INTERVAL: Duration = Duration::from_secs(1);
/// Pause after a pass over all shards. Otherwise a node with few rows, such as a gateway, would
/// reread them constantly.
const SCRUB_PASS_DELAY: Duration = Duration::from_secs(15);
/// Bounds the replay after a crash, and the time that changed rows stay in memory.
const FLUSH_INTERVAL: Duration = Duration::from_secs(3);
/// Lets the first devices connect before the node verifies the tables that they do not need.
const VERIFICATION_DELAY: Duration = Duration::from_secs(5);
/// Poll interval while the upgrade is not final.
const UPGRADE_POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Startup behavior when the disk is full.
#[derive(Clone, Copy)]
pub(super) enum DiskFullPolicy<'a> {
    /// Wait for free space and serve these metrics meanwhile. Used by the service.
    Wait(&'a PrometheusHandle),
    /// Return an error. Used by interactive commands.
    Fail,
}

/// A node's open stores.
pub(super) struct Stores {
    pub(super) log: Arc<Log>,
    pub(super) state: Arc<StateStore>,
    /// The node's current incarnation.
    pub(super) boot: Boot,
    /// Answer probes until the node opens its listeners.
    pub(super) probe_servers: WaitingServers,
    /// The main runtime.
    main_runtime: tokio::runtime::Handle,
    /// Holds the data directory lock. Dropped last.
    data_dir: DataDir,
}

impl Stores {
    /// Opens the stores and starts a new incarnation.
    pub(super) async fn open(
        config: &Config,
        shard_count: u16,
        when_full: DiskFullPolicy<'_>,
    ) -> Result<Self, StartError> {
        let data_dir = DataDir::open(&config.node.data_dir)?;
        let space = Arc::new(DiskSpace::for_dir(
            &config.node.data_dir,
            config.storage.reserve,
        ));

        let mut state_options = StateOptions::new(data_dir.join("state"), shard_count);
        state_options.cache_bytes = config.storage.cache;
        state_options.space = Some(Arc::clone(&space));
        // A command cannot rebuild a shard in the middle of its work.
        state_options.defers_verification = matches!(when_full, DiskFullPolicy::Wait(_));
        let mut log_options = LogOptions::new(data_dir.join("log"), Arc::new(exit_fatally));
        log_options.space = Some(Arc::clone(&space));
        let state = state_options.clone();
        log_options.snapshot_bytes = Arc::new(move || state.snapshot_bytes());

        let ((log, state), probe_servers) = loop {
            let probe_servers = match when_full {
                DiskFullPolicy::Wait(metrics) => {
                    disk_space::wait(&space, config, metrics).await?;
                    let reason = || "it is loading its data".to_owned();
                    WaitingServers::start(config, WaitingFor::Startup, reason, metrics)?
                },
                DiskFullPolicy::Fail if space.is_exhausted() => {
                    let message = space.status_message();
                    // The rest of the message applies only to a running node, which resumes
                    // automatically.
                    let reason = message.split(';').next().unwrap_or_default();
                    return Err(StartError::DiskFull(reason.to_owned()));
                },
                DiskFullPolicy::Fail => WaitingServers::default(),
            };

            match open_files(log_options.clone(), state_options.clone()).await {
                // Another process used up the space in the meantime. The stored data is intact.
                Err(
                    StartError::Log(OpenError::Full { .. }) | StartError::State(StateError::Full),
                ) if matches!(when_full, DiskFullPolicy::Wait(_)) => probe_servers.stop().await,
                result => break (result?, probe_servers),
            }
        };

        let boot = begin_boot(log.as_ref()).await?;
        Ok(Self {
            log,
            state,
            boot,
            probe_servers,
            main_runtime: tokio::runtime::Handle::current(),
            data_dir,
        })
    }
}

async fn open_files(
    log_options: LogOptions,
    mut state_options: StateOptions,
) -> Result<(Arc<Log>, Arc<StateStore>), StartError> {
    let task = tokio::task::spawn_blocking(move || {
        let log = Log::open(&log_options)?;
        // The state then replaces the lost end of the log, so it must be known to be intact.
        state_options.defers_verification &= !log.is_loss_accepted();
        let state = StateStore::open(&state_options)?;
        Ok((Arc::new(log), Arc::new(state)))
    });
    task.await
        .map_err(|panic| StartError::Open(panic.to_string()))?
}

/// A node's running storage layer.
pub(super) struct Disk {
    pub(super) shards: Arc<Shards>,
    pub(super) log: Arc<Log>,
    pub(super) state: Arc<StateStore>,
    tasks: [TaskHandle; 3],
    /// Holds the data directory lock. Dropped last.
    data_dir: DataDir,
}

impl Disk {
    /// Starts the shards and rebuilds damaged ones. Waits until this node owns every healthy shard
    /// that it can own without peers.
    pub(super) async fn start(
        config: &Config,
        local_identity: LocalIdentity,
        stores: Stores,
        transport: Option<Arc<dyn Transport>>,
    ) -> Result<Self, StartError> {
        let Stores {
            log,
            state,
            boot,
            main_runtime,
            data_dir,
            ..
        } = stores;

        let mut settings = shards_config(config, &local_identity, boot);
        settings.proposer_runtime = Some(main_runtime);
        let is_standalone = transport.is_none();
        let shards = Shards::start(
            settings,
            Arc::clone(&log) as Arc<dyn GroupLog>,
            Arc::clone(&state) as Arc<dyn State>,
            transport,
            Arc::new(|reason: String| exit_fatally(&reason)),
        )
        .await
        .map_err(|error| explain_identity_mismatch(&local_identity, error))?;

        let identity = Identity {
            node: local_identity.node,
            shards: local_identity.shard_count,
        };
        datadir::record_identity(&config.node.data_dir, identity);
        if is_standalone || local_identity.is_founder {
            // Even a standalone node has a meta group, which holds the catalog.
            shards.bootstrap().await?;
            shards.settled().await;
        }

        Ok(Self {
            shards,
            log,
            tasks: start_tasks(&state, local_identity.shard_count),
            state,
            data_dir,
        })
    }

    /// Lets the state store use the formats of this release, once the upgrade is final.
    pub(super) fn start_format_upgrade(&self, nodes: &Arc<dyn Nodes>) -> TaskHandle {
        let state = Arc::clone(&self.state);
        let nodes = Arc::clone(nodes);
        let data_dir = self.data_dir.path().to_owned();
        let task = Task::new("state_format").every(UPGRADE_POLL_INTERVAL);
        task.spawn_fn(move || {
            if !nodes.is_upgraded() {
                return Next::Scheduled;
            }
            if let Err(error) = datadir::record_release(&data_dir) {
                tracing::warn!(%error, "cannot record the release in the data directory: an earlier release will not reject the data");
            }
            state.use_new_formats();
            Next::Stop
        })
    }

    /// Flushes acknowledged writes and stops.
    pub(super) async fn close(self) {
        drop(self.tasks);
        self.shards.shutdown().await;
    }
}

fn start_tasks(state: &Arc<StateStore>, shard_count: u16) -> [TaskHandle; 3] {
    let scrub = Task::new("disk_scrub")
        .every(SCRUB_INTERVAL)
        .spawn(Arc::clone(state), |state| {
            Box::pin(scrub(Arc::clone(state)))
        });

    let flush = Task::new("state_flush")
        .every(FLUSH_INTERVAL)
        .spawn(Arc::clone(state), |state| {
            let state = Arc::clone(state);
            Box::pin(async {
                tokio::task::spawn_blocking(move || state.flush()).await?;
                Ok(Next::Scheduled)
            })
        });

    let verification = Task::new("state_verification")
        .every(VERIFICATION_DELAY)
        .delayed()
        .spawn((Arc::clone(state), shard_count), |(state, shard_count)| {
            Box::pin(verify(state, *shard_count))
        });
    [scrub, flush, verification]
}

/// The parts of this node's identity that the shards need.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct LocalIdentity {
    pub(super) node: NodeId,
    /// The cluster's shard count.
    pub(super) shard_count: u16,
    /// Whether this node bootstraps the cluster.
    pub(super) is_founder: bool,
}

impl LocalIdentity {
    /// Uses the cluster identity, or the configuration for a standalone node.
    pub(super) fn new(config: &Config, identity: Option<&ClusterIdentity>) -> Self {
        match identity {
            Some(identity) => Self {
                node: identity.node,
                shard_count: identity.shards,
                is_founder: identity.bootstrap.is_some(),
            },
            None => Self {
                node: NodeId(config.node.id.unwrap_or(membership::DEFAULT_NODE_ID)),
                shard_count: config.cluster.shards,
                is_founder: false,
            },
        }
    }
}

/// Adds advice to an identity mismatch. In earlier releases, `umbel cluster init` did not check the
/// identity of existing data.
fn explain_identity_mismatch(identity: &LocalIdentity, error: ShardsError) -> StartError {
    if let ShardsError::Identity { stored, .. } = &error
        && identity.is_founder
    {
        return StartError::Member(format!(
            "it was made for {} shards and node {}, and the data is of {stored}: set `cluster.shards = {}`, leave `node.id` \
             out, and run `umbel cluster init` again",
            identity.shard_count, identity.node, stored.shards
        ));
    }
    error.into()
}

fn shards_config(config: &Config, identity: &LocalIdentity, boot: Boot) -> ClusterConfig {
    let cluster = &config.cluster;
    let mut settings = ClusterConfig::new(identity.node, identity.shard_count);
    settings.boot = Some(boot);
    settings.timeout_scale = cluster.timeout_scale;
    settings.heartbeat = cluster.heartbeat;
    settings.election_min = cluster.election_min;
    settings.election_max = cluster.election_max;
    settings.snapshots.entries = cluster.snapshot_entries;
    settings.snapshots.bytes = cluster.snapshot_bytes;
    settings
}

/// Storage without a fleet or networking, for offline commands.
pub(crate) struct OfflineStore(Disk, NodeId);

impl OfflineStore {
    /// Initializes a new cluster in an empty directory, with this node as its first member.
    pub(crate) async fn bootstrap(config: &Config) -> Result<Self, StartError> {
        if config.cluster.link.is_some() {
            let result = membership::init(config).await;
            result.map_err(|error| StartError::Member(format!("{error:#}")))?;
        }
        let identity = membership::identity(config).map_err(StartError::Member)?;
        let identity = LocalIdentity::new(config, identity.as_ref());
        let stores = Stores::open(config, identity.shard_count, DiskFullPolicy::Fail).await?;
        Ok(Self(
            Disk::start(config, identity, stores, None).await?,
            identity.node,
        ))
    }

    /// Opens the data of a node whose cluster is lost. The node becomes the only voter of every
    /// group it has a replica of, and of empty groups that replace the others.
    pub(crate) async fn recover(
        config: &Config,
        old_identity: &ClusterIdentity,
    ) -> Result<(Self, RecoveryReport), StartError> {
        let identity = LocalIdentity::new(config, Some(old_identity));
        let stores = Stores::open(config, identity.shard_count, DiskFullPolicy::Fail).await?;
        let log = Arc::clone(&stores.log) as Arc<dyn GroupLog>;
        check_map_replica(&log, stores.state.as_ref(), identity.node).map_err(|error| {
            let hint = "nothing was changed: recover another node, or restore a backup";
            StartError::Member(format!("{error}; {hint}"))
        })?;

        // A partial recovery must never be started, even if this process crashes.
        let folder = &config.node.data_dir;
        datadir::begin_recovery(folder).map_err(datadir::file_error(folder))?;
        let report = force_sole_voter(
            &log,
            stores.state.as_ref(),
            identity.node,
            identity.shard_count,
        )
        .await?;
        let disk = Disk::start(config, identity, stores, None).await?;
        Ok((Self(disk, identity.node), report))
    }

    /// Lists the shards that [`Self::recover`] would leave empty. Changes no more than a normal start.
    pub(crate) async fn missing_shards(
        config: &Config,
        shard_count: u16,
    ) -> Result<Vec<ShardId>, StartError> {
        let stores = Stores::open(config, shard_count, DiskFullPolicy::Fail).await?;
        Ok(missing_shards(stores.log.as_ref(), shard_count))
    }

    pub(crate) const fn node(&self) -> NodeId {
        self.1
    }

    pub(crate) fn ledger(&self) -> Arc<dyn Ledger> {
        Arc::clone(&self.0.shards) as Arc<dyn Ledger>
    }

    /// Opens the catalog. Its changes get the time `now`.
    pub(crate) fn catalog(&self, now: Timestamp) -> Result<CatalogStore, RowError> {
        let groups = Arc::new(ShardGroups(Arc::clone(&self.0.shards)));
        let on_fatal = Arc::new(|reason: String| exit_fatally(&reason));
        CatalogStore::standalone(groups, Arc::new(move || now), on_fatal)
    }

    /// Flushes acknowledged writes and stops.
    pub(crate) async fn close(self) {
        self.0.close().await;
    }
}

/// Exits when storage can no longer be trusted. A failed sync is never retried, because the kernel
/// may have dropped the dirty pages.
pub(super) fn exit_fatally(reason: &str) {
    tracing::error!(
        reason,
        "fatal error: the node exits because its data can no longer be trusted"
    );
    process::exit(1);
}

/// Verifies the tables that no request has read since the start.
async fn verify(state: &Arc<StateStore>, shard_count: u16) -> TaskResult {
    for shard in (0..shard_count).map(ShardId) {
        let state = Arc::clone(state);
        // The maintenance task rebuilds a damaged shard, and reopens a store that fails.
        if let Err(error) = tokio::task::spawn_blocking(move || state.verify(shard)).await? {
            tracing::debug!(%shard, %error, "cannot verify a shard");
        }
    }
    Ok(Next::Stop)
}

/// Continuously reads all rows, to detect corruption before a request runs into it.
async fn scrub(state: Arc<StateStore>) -> TaskResult {
    let run_scrub_steps = move || (0..SCRUB_STEPS).any(|_| state.scrub(SCRUB_ROWS));
    let is_pass_complete = tokio::task::spawn_blocking(run_scrub_steps).await?;
    Ok(if is_pass_complete {
        Next::After(SCRUB_PASS_DELAY)
    } else {
        Next::Scheduled
    })
}
