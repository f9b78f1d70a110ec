//! Connects the rollouts in the catalog to the shard owners of their devices.

mod alert_gate;
mod driver;
mod gates;
pub mod queries;
mod target;

use std::{sync::Arc, time::Duration};

use tokio::sync::watch;
use umbel_actors::{
    FleetRouter,
    ports::Clock,
    tasks::{Next, Task, TaskHandle, TaskResult},
};
use umbel_cluster::meta::CatalogStore;
use umbel_core::{
    catalog::{Change, ChangeError, Decision, InvalidField, decide},
    configurations::resources,
    device::ShadowFields,
    rollouts::Rollouts,
    supervision::critical,
    time::Timestamp,
};

use self::driver::Driver;
use crate::{Services, artifacts::availability, cluster::ClusterService};

pub(crate) use self::driver::PROGRESS_BATCH_SIZE;
pub use self::{driver::DRIVER_ACTOR, target::ExecutionTarget};

/// Interval of the check for lost and recovered files, while a rollout needs any.
const FILE_CHECK_INTERVAL: Duration = Duration::from_secs(5);

/// Runs this node's rollout tasks until the handle is dropped.
pub fn start(
    catalog: &Arc<CatalogStore>,
    router: &FleetRouter,
    services: &Services,
    clock: Arc<dyn Clock>,
) -> [TaskHandle; 3] {
    let cluster = &services.cluster;
    let (sender, rollouts) = watch::channel(Arc::default());
    let fleet = router.local().clone();
    let reloader = Reloader {
        catalog: Arc::clone(catalog),
        cluster: cluster.clone(),
        sender,
        revision: 0,
    };
    let changes = (
        catalog.watch(),
        cluster.0.artifacts.upload_signal.subscribe(),
    );

    [
        Task::new("rollout_reload")
            .on(changes)
            .spawn(reloader, |reloader| Box::pin(reloader.run())),
        tokio::spawn(critical("rollout_executors", async move {
            fleet.run_executions().await;
        }))
        .into(),
        Driver::new(
            Arc::clone(catalog),
            router.clone(),
            clock,
            services.protect_shadows,
        )
        .spawn(rollouts),
    ]
}

/// Passes the current rollouts to the shard owners and the driver.
struct Reloader {
    catalog: Arc<CatalogStore>,
    cluster: ClusterService,
    sender: watch::Sender<Arc<Rollouts>>,
    /// The catalog revision that was passed on last.
    revision: u64,
}

impl Reloader {
    async fn run(&mut self) -> TaskResult {
        let node = &self.cluster.0;
        let previous = Arc::clone(&self.sender.borrow());
        let revision = *self.catalog.watch().borrow();
        let parsed = self
            .catalog
            .read(|catalog| previous.updated(catalog, revision));

        let needs_files = availability::refresh(&self.cluster, &parsed).await;
        let rollouts = Arc::new(parsed.with_availability(&node.artifacts.availability()));

        // A file check without a new result must not wake the executor of every shard.
        let is_unchanged = needs_files
            && revision == self.revision
            && rollouts.changed_since(&previous).is_empty();
        if !is_unchanged {
            self.revision = revision;
            node.fleet
                .reload_configurations(|| self.catalog.read(resources));
            node.fleet.set_rollouts(Arc::clone(&rollouts));
            self.sender.send_replace(rollouts);
        }
        Ok(if needs_files {
            Next::After(FILE_CHECK_INTERVAL)
        } else {
            Next::Scheduled
        })
    }
}

/// Checks that a rollout's targets use only indexed shadow fields, which only the node knows.
pub fn check(
    catalog: &CatalogStore,
    indexed_fields: &ShadowFields,
    change: &Change,
    now: Timestamp,
) -> Result<(), ChangeError> {
    let selector = catalog.read(|catalog| match decide(catalog, change, 0, now) {
        Ok(Decision::Put(resource)) => catalog.parse_rollout(&change.name, &resource)?.selector,
        // Catalog validation reports the error later.
        _ => None,
    });
    let result = selector.map_or(Ok(()), |selector| selector.check_indexed(indexed_fields));
    result.map_err(|error| {
        ChangeError::Invalid(InvalidField {
            pointer: "/spec/targets".to_owned(),
            detail: error.to_string(),
        })
    })
}
