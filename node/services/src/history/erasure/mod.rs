//! Erasure of a device's history.
//!
//! An erasure is an entry in a replicated log. It hides the data at once, because every query
//! applies the log. Each node then purges its files in the background. The owner of the log purges
//! ClickHouse, and marks the entry as purged when all nodes have finished.

mod clickhouse;
pub(crate) mod rpc;
mod task;

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering::SeqCst},
    },
    time::Duration,
};

use parking_lot::RwLockReadGuard;
use tokio::{
    sync::Notify,
    time::{sleep, timeout},
};
use umbel_actors::{FleetRouter, Refused};
use umbel_core::{ids::DeviceId, streams::ErasureLog, time::Timestamp};
use umbel_history::{Devices, Query};

use self::rpc::AnnounceErasure;
use crate::{
    cluster::ClusterService,
    error::{Kind, ServiceError},
};

/// Every node holds the log in memory.
const ERASURES_MAX: usize = 200_000;
/// Allows for the difference between the nodes' estimates of the cluster time.
const CLOCK_MARGIN: Duration = Duration::from_millis(50);
/// Timeout of the steps that a request can continue without.
const STEP_TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Clone, Copy, Debug)]
pub struct ErasureStatus {
    /// The data that arrived earlier is unreadable.
    pub cutoff: Timestamp,
    /// The data has also left the history stores and their archives.
    pub is_purged: bool,
}

pub struct Erasures {
    cluster: ClusterService,
    fleet: FleetRouter,
    /// This node has read the log from its owner at least once.
    is_loaded: AtomicBool,
    /// The position up to which this node has copied the log to ClickHouse.
    published: AtomicU64,
    wake: Arc<Notify>,
}

impl Erasures {
    pub(super) fn new(cluster: ClusterService, fleet: FleetRouter) -> Self {
        Self {
            cluster,
            fleet,
            is_loaded: AtomicBool::new(false),
            published: AtomicU64::new(0),
            wake: Arc::default(),
        }
    }

    /// Fails if [`Self::erase`] would be rejected now.
    pub async fn ensure_available(&self) -> Result<(), ServiceError> {
        let conflict = |detail: &str| Err(ServiceError::new(Kind::Conflict).with_detail(detail));
        if !self.is_supported() {
            return conflict(
                "erasure needs release 0.4 on every node, without `cluster.hold_release`",
            );
        }
        self.refresh().await?;
        if self.log().count() >= ERASURES_MAX {
            return conflict(&format!(
                "the cluster has reached its limit of {ERASURES_MAX} erasures in 30 days: retry when older ones have expired"
            ));
        }
        Ok(())
    }

    /// Makes a device's history, latest values and shadow history unreadable. The device need not
    /// exist. After an error, the caller must retry.
    pub async fn erase(&self, device: &DeviceId) -> Result<ErasureStatus, ServiceError> {
        self.ensure_available().await?;
        let cutoff = self.cluster.0.clock.shared() + CLOCK_MARGIN;
        let erasure = self.fleet.record_erasure(device, cutoff).await?;

        // Nodes that miss this read the log with their next query or run of the task.
        let announcement = AnnounceErasure(erasure.clone());
        self.cluster.call_all(announcement, STEP_TIMEOUT).await;
        self.fleet.clear_erased_device(erasure).await?;
        if self.refresh().await.is_ok() {
            // This hides the data in the SQL views. The task retries after a failure.
            drop(self.publish_if_configured().await);
        }

        // A report that follows the response must arrive after the cutoff on every node.
        sleep(2 * CLOCK_MARGIN).await;
        self.wake.notify_one();
        Ok(ErasureStatus {
            cutoff,
            is_purged: false,
        })
    }

    /// Returns the state of the device's latest erasure, while the log has it.
    pub async fn status(&self, device: &DeviceId) -> Result<Option<ErasureStatus>, ServiceError> {
        if self.is_supported() {
            self.refresh().await?;
        }
        let log = self.log();
        Ok(log.latest(device.as_str()).map(|erasure| ErasureStatus {
            cutoff: erasure.cutoff,
            is_purged: erasure.number <= log.progress().purged,
        }))
    }

    /// Excludes erased data from a query. While the log has no owner, this node's copy applies.
    pub(crate) async fn restrict(&self, query: &mut Query) -> Result<(), ServiceError> {
        if !matches!(timeout(STEP_TIMEOUT, self.refresh()).await, Ok(Ok(()))) {
            let loaded = self.fleet.local().load_local_erasures();
            if self.is_supported() && !self.is_loaded.load(SeqCst) {
                loaded?;
            }
        }
        query.exclude_erased(&self.log());

        // These queries name no devices, so ClickHouse needs the cutoffs in its table.
        if let Query::FirstChanges { devices, .. } | Query::Outages { devices, .. } = query
            && matches!(devices, Devices::Share(_))
        {
            self.publish_if_configured().await?;
        }
        Ok(())
    }

    async fn publish_if_configured(&self) -> Result<(), ServiceError> {
        let Some(clickhouse) = self.cluster.0.history.clickhouse() else {
            return Ok(());
        };
        let published = timeout(STEP_TIMEOUT, Box::pin(self.publish_copy(clickhouse))).await;
        if matches!(published, Ok(Ok(()))) {
            return Ok(());
        }
        Err(ServiceError::new(Kind::HistoryUnavailable).with_detail(
            "cannot apply recent erasures, because ClickHouse does not accept writes: retry later",
        ))
    }

    async fn refresh(&self) -> Result<(), Refused> {
        self.fleet.refresh_erasures().await?;
        self.is_loaded.store(true, SeqCst);
        Ok(())
    }

    fn is_supported(&self) -> bool {
        self.cluster.supports::<AnnounceErasure>()
    }

    fn log(&self) -> RwLockReadGuard<'_, ErasureLog> {
        self.fleet.local().erasures().read()
    }
}
