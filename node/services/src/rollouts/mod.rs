//! Between the catalog, where rollouts are defined and steered, and the owners of their devices.

mod alert_gate;
mod driver;
mod gates;

use std::sync::Arc;

use tokio::sync::watch;
use tokio_util::task::AbortOnDropHandle;
use umbel_actors::{FleetRouter, ports::Clock};
use umbel_cluster::meta::CatalogStore;
use umbel_core::{
    catalog::{Change, Decision, Fault, Rejected, decide},
    configuration::resources,
    device::ShadowFields,
    rollout::Rollouts,
    time::Timestamp,
};

pub use self::driver::BY;
use self::driver::Driver;

/// Has this node take its part in rollouts as long as the handle is there.
pub fn start(
    catalog: &Arc<CatalogStore>,
    router: &FleetRouter,
    clock: Arc<dyn Clock>,
) -> AbortOnDropHandle<()> {
    let (catalog, router) = (Arc::clone(catalog), router.clone());
    AbortOnDropHandle::new(tokio::spawn(async move {
        let (tell, rollouts) = watch::channel(Arc::default());
        let driver = Driver::new(Arc::clone(&catalog), router.clone(), clock);
        tokio::join!(
            follow(&catalog, &router, tell),
            router.local().run_executions(),
            Box::pin(driver.run(rollouts)),
        );
    }))
}

async fn follow(catalog: &CatalogStore, router: &FleetRouter, tell: watch::Sender<Arc<Rollouts>>) {
    let mut heard = catalog.watch();
    let mut rollouts = Arc::new(Rollouts::default());
    loop {
        let revision = *heard.borrow_and_update();
        rollouts = Arc::new(catalog.read(|catalog| rollouts.next(catalog, revision)));
        router
            .local()
            .adopt_configurations(|| catalog.read(resources));
        router.local().adopt_rollouts(Arc::clone(&rollouts));
        tell.send_replace(Arc::clone(&rollouts));
        if heard.changed().await.is_err() {
            return;
        }
    }
}

/// Whether devices can be asked for what the targets of a rollout name: only a node knows which fields of shadows are indexed.
pub fn check(
    catalog: &CatalogStore,
    fields: &ShadowFields,
    change: &Change,
    now: Timestamp,
) -> Result<(), Rejected> {
    let selector = catalog.read(|catalog| match decide(catalog, change, 0, now) {
        Ok(Decision::Put(made)) => catalog.rollout_of(&change.name, &made)?.selector,
        // Whoever decides it says why not.
        _ => None,
    });
    let indexed = selector.map_or(Ok(()), |selector| selector.indexed(fields));
    indexed.map_err(|error| {
        Rejected::Invalid(Fault {
            pointer: "/spec/targets".to_owned(),
            detail: error.to_string(),
        })
    })
}
