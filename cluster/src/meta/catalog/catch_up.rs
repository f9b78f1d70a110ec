//! Read barrier for the catalog. The local copy can lag behind an acknowledged change, and is empty
//! on a node that just joined.

use std::time::Duration;

use tokio::{
    sync::Mutex,
    time::{Instant, timeout},
};

use super::{
    super::{groups::Groups, service::MetaError},
    CatalogStore, check_releases,
    replica::CatalogCache,
    rows,
};
use crate::meta::{
    leader_lock::DecisionLock,
    messages::{MetaRequest, MetaResponse},
};

/// A new node gets its replica within two or three seconds, and an election takes about as long.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(5);

/// Start time of the last completed catch-up. Concurrent callers share the next request, so only
/// one is in flight.
#[derive(Default)]
pub(super) struct LastCatchUp(Mutex<Option<Instant>>);

impl CatalogStore {
    /// Waits until all changes acknowledged before this call are visible locally. Returns the
    /// revision.
    pub async fn catch_up(&self) -> Result<u64, MetaError> {
        let Some(meta) = &self.meta else {
            return Ok(*self.watch().borrow());
        };
        let meta = meta.upgrade().ok_or(MetaError::NoQuorum)?;
        let came = Instant::now();
        let whole = async {
            let mut since = self.abreast.0.lock().await;
            if since.is_some_and(|since| since > came) {
                return Ok(*self.watch().borrow());
            }
            let began = Instant::now();
            let mut map = meta.view.watch();
            // The sender lives as long as the view.
            drop(map.wait_for(|map| !map.nodes.is_empty()).await);
            if check_releases(&map.borrow()).is_ok() {
                let MetaResponse::CatalogRevision(latest) =
                    meta.call_leader(&MetaRequest::CatalogRevision).await?
                else {
                    return Err(MetaError::Unknown);
                };
                drop(self.watch().wait_for(|known| *known >= latest).await);
            }
            *since = Some(began);
            Ok(*self.watch().borrow())
        };
        let caught_up = timeout(CATCH_UP_TIMEOUT, whole).await;
        caught_up.unwrap_or(Err(MetaError::NoQuorum))
    }
}

/// Returns the latest revision. Leader only.
pub(super) async fn latest(
    desk: &DecisionLock,
    groups: &dyn Groups,
    copy: &CatalogCache,
) -> MetaResponse {
    let turn = match desk.acquire(groups).await {
        Ok(turn) => turn,
        Err(refused) => return refused,
    };
    match rows::head(groups) {
        Ok(head) => {
            let known = copy.read(|known| known.revision);
            turn.if_still_leader(MetaResponse::CatalogRevision(head.revision.max(known)))
        },
        Err(error) => MetaResponse::Failed(error.to_string()),
    }
}
