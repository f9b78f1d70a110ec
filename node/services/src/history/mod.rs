//! Node-local history: records fleet reports and events, and serves queries from other nodes.

pub(crate) mod archive;
pub(crate) mod clickhouse;
mod devices;
pub(crate) mod erasure;
pub(crate) mod handover;
pub(crate) mod inherited;
mod overlap;
pub mod presence;
mod recorder;
mod restore_gaps;
mod scope;
pub(crate) mod service;

use std::{io, path::Path, sync::Arc, time::Duration};

use parking_lot::RwLock;
use tokio::{sync::Semaphore, task::spawn_blocking, time::timeout};
use umbel_actors::{LocalFleet, ports::Clock};
use umbel_core::{streams::ErasureLog, time::Timestamp};
use umbel_history::{Environment, History, Inherited, Query, QueryResult};
use umbel_storage::space::{Probe, file_system_probe};

pub use self::service::{Gaps, HEARTBEAT, HistoryReader, HistoryService, too_large};
use self::{archive::Archive, recorder::Recorder};
pub use self::{
    archive::ArchiveBucket,
    clickhouse::{ClickHouse, ClickHouseConnection, ClickHouseSettings, LocalData},
    devices::StoredDevices,
    erasure::{ErasureStatus, Erasures},
    restore_gaps::RestoreGap,
    scope::{ErasureAccess, WholeFleet, device_target, retain_in_scope, targets, whole_fleet},
};

/// Maximum number of concurrent queries. Each occupies a thread and a core. Further queries wait.
const READERS_MAX: usize = 4;
/// Shutdown normally needs one write and one fsync.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(2);
const STRANDED_SPOOL: &str = "the folder `history-spool` has undelivered reports: set \
    `history.clickhouse.urls` again, or delete the folder and restart the node to discard them";

#[derive(Clone, Debug)]
pub struct HistorySettings {
    pub store: umbel_history::Config,
    /// The bucket for closed files.
    pub archive: Option<umbel_media::Bucket>,
}

/// The history store of this node, if history is enabled. Cheap to clone.
#[derive(Clone)]
pub struct LocalHistory {
    store: Option<Arc<History>>,
    inherited: Option<Arc<Inherited>>,
    archive: Option<Arc<Archive>>,
    clickhouse: Option<Arc<ClickHouse>>,
    empty_log: erasure::EmptyLogFlag,
    disabled_stores: erasure::DisabledStores,
    /// An earlier configuration has left rows for ClickHouse on this node.
    has_stranded_spool: bool,
    read_permits: Arc<Semaphore>,
}

impl LocalHistory {
    /// Starts recording the fleet. Call this before fleet recovery, because recovery marks lost
    /// devices offline.
    pub fn start(
        settings: Option<HistorySettings>,
        clickhouse: Option<Arc<ClickHouse>>,
        data_dir: &Path,
        fleet: &LocalFleet,
        clock: &Arc<dyn Clock>,
    ) -> io::Result<Self> {
        let mut inherited = None;
        let mut archive = None;
        let store = settings.map(|settings| {
            let config = settings.store;
            let environment = SystemEnvironment {
                clock: Arc::clone(clock),
                erasures: Arc::clone(fleet.erasures()),
                // The directory may be a symlink to another disk, or may not exist yet.
                free_space_probes: [
                    file_system_probe(&config.folder),
                    file_system_probe(data_dir),
                ],
            };

            let stores = Inherited::new(config.clone(), Arc::new(environment));
            let stores = inherited.insert(Arc::new(stores));
            archive = settings
                .archive
                .map(|bucket| Arc::new(Archive::new(bucket, Arc::clone(stores))));
            History::start(config, stores.environment()).map(Arc::new)
        });
        let store = store.transpose()?;

        if let Some(store) = &store {
            let recorder = Arc::new(Recorder::new(Arc::clone(store), clickhouse.clone()));
            fleet.attach_history(Arc::clone(&recorder) as _);
            fleet.attach_observer(recorder);
        }

        let spool = data_dir.join(ClickHouseSettings::SPOOL_FOLDER);
        let has_stranded_spool = clickhouse.is_none() && clickhouse::has_undelivered_rows(&spool);
        if has_stranded_spool {
            tracing::warn!("{STRANDED_SPOOL}");
        }
        let enabled = erasure::EnabledStores {
            embedded: store.is_some(),
            archive: archive.is_some(),
            clickhouse: clickhouse.is_some(),
        };

        Ok(Self {
            store,
            inherited,
            archive,
            clickhouse,
            empty_log: erasure::EmptyLogFlag::new(data_dir),
            disabled_stores: erasure::DisabledStores::open(data_dir, enabled),
            has_stranded_spool,
            read_permits: Arc::new(Semaphore::new(READERS_MAX)),
        })
    }

    pub(crate) const fn clickhouse(&self) -> Option<&Arc<ClickHouse>> {
        self.clickhouse.as_ref()
    }

    /// Describes a problem for the node's status.
    pub(crate) fn warning(&self) -> Option<String> {
        if self.has_stranded_spool {
            return Some(format!("{}{STRANDED_SPOOL}", clickhouse::WARNING_PREFIX));
        }
        self.clickhouse()?.warning()
    }

    /// Flushes the rows for ClickHouse, and returns whether none of them remains on this node.
    pub(crate) async fn drain_to_clickhouse(&self) -> bool {
        let Some(clickhouse) = &self.clickhouse else {
            return !self.has_stranded_spool;
        };
        Box::pin(clickhouse.writer.flush()).await;
        !clickhouse.has_backlog()
    }

    /// Queries the embedded store. Returns `None` while the store starts or stops.
    pub async fn query(&self, query: Query) -> Option<QueryResult> {
        let Some(store) = self.store.clone() else {
            return Some(QueryResult::default());
        };
        let permit = Arc::clone(&self.read_permits).acquire_owned().await.ok()?;
        let task = spawn_blocking(move || {
            // Hold the permit until the query finishes, even if the caller cancels.
            let _permit = permit;
            store.query(&query)
        });
        task.await.ok()?
    }

    /// Flushes pending data, with a timeout so that a stalled disk cannot block shutdown.
    pub async fn stop(self) {
        if let Some(clickhouse) = &self.clickhouse {
            clickhouse.writer.stop().await;
        }
        let Some(store) = self.store else { return };
        let task = spawn_blocking(move || store.stop());
        if timeout(SHUTDOWN_TIMEOUT, task).await.is_err() {
            tracing::warn!("timed out writing the history: the most recent data may be missing");
        }
    }
}

struct SystemEnvironment {
    clock: Arc<dyn Clock>,
    erasures: Arc<RwLock<ErasureLog>>,
    free_space_probes: [Probe; 2],
}

impl Environment for SystemEnvironment {
    fn now(&self) -> Timestamp {
        self.clock.shared()
    }

    fn erasures(&self) -> Arc<RwLock<ErasureLog>> {
        Arc::clone(&self.erasures)
    }

    fn free_bytes(&self) -> u64 {
        // Do not delete data when free space is unknown. A failed write will reveal a full disk.
        let free = self.free_space_probes.iter().find_map(|probe| probe().ok());
        free.unwrap_or(u64::MAX)
    }
}
