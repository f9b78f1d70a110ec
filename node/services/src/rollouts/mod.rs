//! Connects the rollouts in the catalog to the shard owners of their devices.

mod alert_gate;
mod driver;
mod gates;

use std::sync::Arc;

use tokio::sync::watch;
use umbel_actors::{
    FleetRouter, LocalFleet,
    ports::Clock,
    tasks::{Next, Task, TaskHandle},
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

pub use self::driver::DRIVER_ACTOR;

/// Runs this node's rollout tasks until the handle is dropped.
pub fn start(
    catalog: &Arc<CatalogStore>,
    router: &FleetRouter,
    clock: Arc<dyn Clock>,
) -> [TaskHandle; 3] {
    let (tell, rollouts) = watch::channel(Arc::default());
    let fleet = router.local().clone();
    [
        spawn_reload(Arc::clone(catalog), fleet.clone(), tell),
        tokio::spawn(critical("rollout_executors", async move {
            fleet.run_executions().await;
        }))
        .into(),
        Driver::new(Arc::clone(catalog), router.clone(), clock).spawn(rollouts),
    ]
}

fn spawn_reload(
    catalog: Arc<CatalogStore>,
    fleet: LocalFleet,
    tell: watch::Sender<Arc<Rollouts>>,
) -> TaskHandle {
    let mut rollouts = Arc::new(Rollouts::default());
    let task = Task::new("rollout_reload").on(catalog.watch());
    task.spawn_fn(move || {
        let revision = *catalog.watch().borrow();
        rollouts = Arc::new(catalog.read(|catalog| rollouts.updated(catalog, revision)));
        fleet.adopt_configurations(|| catalog.read(resources));
        fleet.adopt_rollouts(Arc::clone(&rollouts));
        tell.send_replace(Arc::clone(&rollouts));
        Next::Scheduled
    })
}

/// Checks that a rollout's targets use only indexed shadow fields, which only the node knows.
pub fn check(
    catalog: &CatalogStore,
    fields: &ShadowFields,
    change: &Change,
    now: Timestamp,
) -> Result<(), ChangeError> {
    let selector = catalog.read(|catalog| match decide(catalog, change, 0, now) {
        Ok(Decision::Put(made)) => catalog.rollout_of(&change.name, &made)?.selector,
        // Catalog validation reports the error later.
        _ => None,
    });
    let indexed = selector.map_or(Ok(()), |selector| selector.check_indexed(fields));
    indexed.map_err(|error| {
        ChangeError::Invalid(InvalidField {
            pointer: "/spec/targets".to_owned(),
            detail: error.to_string(),
        })
    })
}
