//! Applies the catalog's streams and profiles to the fleet, and reads the stream counters.

use std::sync::Arc;

use tokio::sync::watch;
use umbel_actors::{
    FleetRouter, StreamStatuses,
    tasks::{Next, Task, TaskHandle},
};
use umbel_cluster::meta::CatalogStore;
use umbel_core::catalog::{Catalog, Kind};

use crate::{access::Scope, error::ServiceError};

/// Sums the counters of all nodes. Rejects a caller with a device scope.
pub async fn statuses(router: &FleetRouter, scope: &Scope) -> Result<StreamStatuses, ServiceError> {
    scope.require_unrestricted("stream counters")?;
    Ok(router.stream_statuses().await)
}

/// Applies the current streams and profiles before returning, then each change until the handle is
/// dropped.
pub fn follow(
    catalog: &Arc<CatalogStore>,
    router: &Arc<FleetRouter>,
    adopted: watch::Sender<u64>,
) -> TaskHandle {
    let (catalog, router) = (Arc::clone(catalog), Arc::downgrade(router));
    let heard = catalog.watch();
    let task = Task::new("stream_reload").on(heard.clone());
    let mut running = None;
    let mut adopt = move || {
        let revision = *heard.borrow();
        catalog.read(|catalog| {
            // Most catalog changes, such as logins, are unrelated.
            let now = Some(revisions(catalog));
            if running != now
                && let Some(router) = router.upgrade()
            {
                running = now;
                router.local().adopt_streams(catalog.streams());
                router.adopt_profiles(catalog.profiles());
            }
        });
        adopted.send_replace(revision);
        Next::Scheduled
    };
    adopt();
    task.spawn_fn(adopt)
}

fn revisions(catalog: &Catalog) -> Vec<u64> {
    let streams = catalog.list(Kind::Stream, None);
    let all = streams.chain(catalog.list(Kind::Profile, None));
    all.map(|(_, one)| one.revision).collect()
}
