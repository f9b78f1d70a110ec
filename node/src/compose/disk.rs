//! The disk side of a node: log, state and the shards over them.

use std::{process, sync::Arc, time::Duration};

use metrics_exporter_prometheus::PrometheusHandle;
use umbel_actors::tasks::{Next, Task, TaskHandle, TaskResult};
use umbel_cluster::{
    Claimed, Config as ClusterConfig, Identity, Shards, StartError as ShardsError, begin_life,
    claim_alone, find_map, link::Transport, meta::ClusterIdentity,
};
use umbel_core::ids::NodeId;
use umbel_storage::{
    Boot, Ledger,
    log::{GroupLog, Log, LogOptions, OpenError},
    space::Space,
    state::{State, StateError},
    store::{StateOptions, StateStore},
};

use super::{error::StartError, room};
use crate::{
    config::Config,
    datadir::{self, DataDir},
    membership,
};

/// Rows the scrub reads at a time, and the rest between: about a thousand rows a second, unnoticed beside work.
const SCRUB_ROWS: usize = 256;
const SCRUB_EVERY: Duration = Duration::from_millis(250);
/// After a pass over all shards: a node with few rows, such as a gateway, would read them again and again.
const SCRUB_REST: Duration = Duration::from_secs(15);

/// What to do while the disk is full.
#[derive(Clone, Copy)]
pub(super) enum WhenFull<'a> {
    /// Wait for room, as a service does, and show these metrics meanwhile.
    Wait(&'a PrometheusHandle),
    /// End and say so: somebody waits for a command.
    End,
}

/// The stores of a node, opened.
pub(super) struct Stores {
    pub(super) log: Arc<Log>,
    pub(super) state: Arc<StateStore>,
    /// This life of the node.
    pub(super) boot: Boot,
    /// Locks the folder; released last.
    folder: DataDir,
}

impl Stores {
    /// Opens what is there, and begins a new life.
    pub(super) async fn open(
        config: &Config,
        shards: u16,
        when_full: WhenFull<'_>,
    ) -> Result<Self, StartError> {
        let folder = DataDir::open(&config.node.data_dir)?;
        let space = Arc::new(Space::of(&config.node.data_dir, config.storage.reserve));
        let mut log_options = LogOptions::new(folder.join("log"), Arc::new(end));
        log_options.space = Some(Arc::clone(&space));
        let mut state_options = StateOptions::new(folder.join("state"), shards);
        state_options.cache_bytes = config.storage.cache;
        state_options.space = Some(Arc::clone(&space));
        let (log, state) = loop {
            match when_full {
                WhenFull::Wait(metrics) => room::wait(&space, config, metrics).await?,
                WhenFull::End if space.is_exhausted() => {
                    let told = space.told();
                    // What follows is for a node, which goes on by itself.
                    let why = told.split(';').next().unwrap_or_default();
                    return Err(StartError::NoRoom(why.to_owned()));
                },
                WhenFull::End => {},
            }
            let (log_options, state_options) = (log_options.clone(), state_options.clone());
            let opening = tokio::task::spawn_blocking(move || {
                let log = Log::open(&log_options)?;
                let state = StateStore::open(&state_options)?;
                Ok::<_, StartError>((Arc::new(log), Arc::new(state)))
            });
            let opened = opening
                .await
                .map_err(|panic| StartError::Open(panic.to_string()))?;
            match opened {
                // Others took the room meanwhile. Nothing is wrong with what is stored.
                Err(
                    StartError::Log(OpenError::Full { .. }) | StartError::State(StateError::Full),
                ) if matches!(when_full, WhenFull::Wait(_)) => {},
                opened => break opened?,
            }
        };
        let boot = begin_life(log.as_ref()).await?;
        Ok(Self {
            log,
            state,
            boot,
            folder,
        })
    }
}

/// What keeps the node's promises.
pub(super) struct Disk {
    pub(super) shards: Arc<Shards>,
    pub(super) log: Arc<Log>,
    pub(super) state: Arc<StateStore>,
    scrub: TaskHandle,
    /// Locks the folder; released last.
    _folder: DataDir,
}

impl Disk {
    /// Starts the shards over the stores: rebuilds what is damaged, and waits until every sound shard that this node can
    /// own alone is owned.
    pub(super) async fn start(
        config: &Config,
        me: Me,
        stores: Stores,
        transport: Option<Arc<dyn Transport>>,
    ) -> Result<Self, StartError> {
        let Stores {
            log,
            state,
            boot,
            folder,
        } = stores;
        let settings = shards_config(config, &me, boot);
        let is_alone = transport.is_none();
        let shards = Shards::start(
            settings,
            Arc::clone(&log) as Arc<dyn GroupLog>,
            Arc::clone(&state) as Arc<dyn State>,
            transport,
            Arc::new(|reason: String| end(&reason)),
        )
        .await
        .map_err(|error| misfounded(&me, error))?;
        let data = Identity {
            node: me.node,
            shards: me.shards,
        };
        datadir::note_made_for(&config.node.data_dir, data);
        if is_alone || me.is_founder {
            // Also a node without others has a meta group: the catalog is in there.
            shards.found().await?;
            shards.settled().await;
        }
        let scrub = Task::new("disk_scrub")
            .every(SCRUB_EVERY)
            .spawn(Arc::clone(&state), |state| {
                Box::pin(scrub(Arc::clone(state)))
            });
        Ok(Self {
            shards,
            log,
            state,
            scrub,
            _folder: folder,
        })
    }

    /// Writes out what was promised and stops.
    pub(super) async fn close(self) {
        drop(self.scrub);
        self.shards.shutdown().await;
    }
}

/// Who this node is, as far as its shards have to know.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Me {
    pub(super) node: NodeId,
    /// Of the cluster.
    pub(super) shards: u16,
    /// Whether it begins a cluster.
    pub(super) is_founder: bool,
}

impl Me {
    /// From the identity, or from the configuration of a node that is alone.
    pub(super) fn of(config: &Config, identity: Option<&ClusterIdentity>) -> Self {
        match identity {
            Some(identity) => Self {
                node: identity.node,
                shards: identity.shards,
                is_founder: identity.founding.is_some(),
            },
            None => Self {
                node: NodeId(config.node.id.unwrap_or(membership::LONE_NODE)),
                shards: config.cluster.shards,
                is_founder: false,
            },
        }
    }
}

/// `umbel cluster init` of earlier releases did not look whose data it made a cluster of.
fn misfounded(me: &Me, error: ShardsError) -> StartError {
    if let ShardsError::Identity { stored, .. } = &error
        && me.is_founder
    {
        return StartError::Member(format!(
            "it was made for {} shards and node {}, and the data is of {stored}: set `cluster.shards = {}`, leave `node.id` \
             out, and run `umbel cluster init` again",
            me.shards, me.node, stored.shards
        ));
    }
    error.into()
}

fn shards_config(config: &Config, me: &Me, boot: Boot) -> ClusterConfig {
    let cluster = &config.cluster;
    let mut settings = ClusterConfig::new(me.node, me.shards);
    settings.boot = Some(boot);
    settings.heartbeat = cluster.heartbeat;
    settings.election_min = cluster.election_min;
    settings.election_max = cluster.election_max;
    settings.snapshots.entries = cluster.snapshot_entries;
    settings.snapshots.bytes = cluster.snapshot_bytes;
    settings
}

/// The disk side alone, without a fleet over it and with nobody to speak to.
pub(crate) struct Store(Disk);

impl Store {
    /// Makes the data of a new cluster, with this node as its first, in an empty folder.
    pub(crate) async fn found(config: &Config) -> Result<Self, StartError> {
        if config.cluster.link.is_some() {
            let made = membership::init(config).await;
            made.map_err(|error| StartError::Member(format!("{error:#}")))?;
        }
        let me = membership::identity(config).map_err(StartError::Member)?;
        let me = Me::of(config, me.as_ref());
        let stores = Stores::open(config, me.shards, WhenFull::End).await?;
        Disk::start(config, me, stores, None).await.map(Self)
    }

    /// The data of a node whose cluster is lost: this node alone decides about every group it has a copy of, and about
    /// empty ones in place of the others.
    pub(crate) async fn claim(
        config: &Config,
        lost: &ClusterIdentity,
    ) -> Result<(Self, Claimed), StartError> {
        let me = Me::of(config, Some(lost));
        let stores = Stores::open(config, me.shards, WhenFull::End).await?;
        let log = Arc::clone(&stores.log) as Arc<dyn GroupLog>;
        find_map(&log, stores.state.as_ref(), me.node).map_err(|why| {
            let instead = "nothing was changed: recover another node, or restore a backup";
            StartError::Member(format!("{why}; {instead}"))
        })?;
        // Half a cluster must not be started, whatever happens to this process.
        let folder = &config.node.data_dir;
        datadir::begin_recovery(folder).map_err(datadir::at(folder))?;
        let claimed = claim_alone(&log, stores.state.as_ref(), me.node, me.shards).await?;
        let disk = Disk::start(config, me, stores, None).await?;
        Ok((Self(disk), claimed))
    }

    /// Where rows go.
    pub(crate) fn ledger(&self) -> Arc<dyn Ledger> {
        Arc::clone(&self.0.shards) as Arc<dyn Ledger>
    }

    /// Writes out what was promised and stops.
    pub(crate) async fn close(self) {
        self.0.close().await;
    }
}

/// What happens when the disk cannot be believed any more: a sync that failed is never tried again, because the
/// kernel may have dropped what was to be written.
pub(super) fn end(reason: &str) {
    tracing::error!(
        reason,
        "fatal error: the node exits because its data can no longer be trusted"
    );
    process::exit(1);
}

/// Reads every row again and again, so that damage is found before it is asked for.
async fn scrub(state: Arc<StateStore>) -> TaskResult {
    let is_pass_complete = tokio::task::spawn_blocking(move || state.scrub(SCRUB_ROWS)).await?;
    Ok(if is_pass_complete {
        Next::After(SCRUB_REST)
    } else {
        Next::Scheduled
    })
}
