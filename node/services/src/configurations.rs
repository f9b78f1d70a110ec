//! Between the catalog, where people define configurations, and the devices of this node that get them.

use std::sync::Arc;

use tokio::task::spawn_blocking;
use umbel_actors::{
    LocalFleet,
    tasks::{Next, Task, TaskHandle},
};
use umbel_cluster::meta::CatalogStore;
use umbel_core::{
    catalog::{Catalog, Change, Decision, Fault, Rejected, decide},
    configurations::{Plan, Terms, resources},
    time::Timestamp,
};

/// Has the devices of this node follow the configurations of the catalog, and their records their shadows, as long as the handle is there.
pub fn follow(catalog: &Arc<CatalogStore>, fleet: &LocalFleet) -> [TaskHandle; 3] {
    let task = Task::new("configuration_reload").on(catalog.watch());
    let reload = {
        let (catalog, fleet) = (Arc::clone(catalog), fleet.clone());
        move || {
            fleet.adopt_configurations(|| catalog.read(resources));
            Next::Scheduled
        }
    };
    // Delivery must not start with an empty plan.
    reload();
    [
        task.spawn_fn(reload),
        fleet.spawn_configuration_delivery(),
        fleet.spawn_reindex(),
    ]
}

/// Whether devices could have what a change brings them, together with all other configurations.
pub async fn check(
    catalog: &CatalogStore,
    terms: &Terms,
    change: &Change,
    now: Timestamp,
) -> Result<(), Rejected> {
    let catalog = catalog.read(Catalog::clone);
    let decision = decide(&catalog, change, u64::MAX, now);
    let Ok(Decision::Put(made)) = decision else {
        // Whoever decides it says why not.
        return Ok(());
    };
    let name = change.name.clone();
    let all = catalog.overlapping_configurations(&name, made);
    let terms = terms.clone();
    let judged = spawn_blocking(move || {
        let plan = Plan::new(terms).next(&all);
        plan.map_or(Ok(()), |plan| plan.check(&name))
    });
    match judged.await {
        Ok(Err((whom, misfit))) => Err(Rejected::Invalid(Fault {
            pointer: "/spec/versions".to_owned(),
            detail: format!("{whom}: {misfit}"),
        })),
        Ok(Ok(())) | Err(_) => Ok(()),
    }
}
