//! Connects the configurations and shadow contracts in the catalog to the devices of this node.

use std::sync::Arc;

use tokio::task::spawn_blocking;
use umbel_actors::{
    LocalFleet,
    tasks::{Next, Task, TaskHandle},
};
use umbel_cluster::meta::CatalogStore;
use umbel_core::{
    catalog::{Catalog, Change, ChangeError, Decision, InvalidField, Kind, decide},
    configurations::{ConfigDelivery, ConfigPlan, resources},
    time::Timestamp,
};

/// Runs configuration distribution and shadow reindexing until the handle is dropped.
pub fn follow(catalog: &Arc<CatalogStore>, fleet: &LocalFleet) -> [TaskHandle; 3] {
    let task = Task::new("configuration_reload").on(catalog.watch());
    let reload = {
        let (catalog, fleet) = (Arc::clone(catalog), fleet.clone());
        move || {
            fleet.adopt_configurations(|| catalog.read(resources));
            load_contracts(&catalog, &fleet);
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

/// Call this before the fleet serves requests, so that no shadow update escapes its schema.
pub fn load_contracts(catalog: &CatalogStore, fleet: &LocalFleet) {
    fleet.adopt_contracts(|| catalog.read(|catalog| catalog.snapshot(Kind::Type)));
}

/// Checks that a changed configuration is still deliverable when merged with all others.
pub async fn check(
    catalog: &CatalogStore,
    terms: &ConfigDelivery,
    change: &Change,
    now: Timestamp,
) -> Result<(), ChangeError> {
    let catalog = catalog.read(Catalog::clone);
    let decision = decide(&catalog, change, u64::MAX, now);
    let Ok(Decision::Put(made)) = decision else {
        // The catalog reports this error when it applies the change.
        return Ok(());
    };
    let name = change.name.clone();
    let all = catalog.overlapping_configurations(&name, made);
    let terms = terms.clone();
    let judged = spawn_blocking(move || {
        let plan = ConfigPlan::new(terms).updated(&all);
        plan.map_or(Ok(()), |plan| plan.check(&name))
    });
    match judged.await {
        Ok(Err((whom, misfit))) => Err(ChangeError::Invalid(InvalidField {
            pointer: "/spec/versions".to_owned(),
            detail: format!("{whom}: {misfit}"),
        })),
        Ok(Ok(())) | Err(_) => Ok(()),
    }
}
