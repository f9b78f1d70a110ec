//! Between the catalog, where people define streams, and the fleet that runs them.

use std::sync::Arc;

use tokio_util::task::AbortOnDropHandle;
use umbel_actors::LocalFleet;
use umbel_cluster::meta::CatalogStore;
use umbel_core::catalog::{Catalog, Kind};

/// Has the fleet run the streams of the catalog: from before this returns, and as long as the handle is there.
pub(super) fn follow(catalog: &Arc<CatalogStore>, fleet: &LocalFleet) -> AbortOnDropHandle<()> {
    let (catalog, fleet) = (Arc::clone(catalog), fleet.clone());
    let mut heard = catalog.watch();
    let mut running = None;
    let mut adopt = move || {
        catalog.read(|catalog| {
            // Most changes are about something else, such as somebody who logs in.
            let now = Some(revisions(catalog));
            if running != now {
                running = now;
                fleet.adopt_streams(catalog.streams());
            }
        });
    };
    adopt();
    AbortOnDropHandle::new(tokio::spawn(async move {
        while heard.changed().await.is_ok() {
            adopt();
        }
    }))
}

fn revisions(catalog: &Catalog) -> Vec<u64> {
    let streams = catalog.list(Kind::Stream, None);
    streams.map(|(_, stream)| stream.revision).collect()
}
