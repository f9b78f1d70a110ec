//! Bringing this node's copy to where the cluster is: what somebody else was told a moment ago may be on its way here, and a
//! node that has just joined has nothing yet.

use std::time::Duration;

use tokio::{
    sync::Mutex,
    time::{Instant, timeout},
};

use super::{
    super::{groups::Groups, service::MetaError},
    CatalogStore, check_releases,
    replica::Copy,
    rows,
};
use crate::meta::{
    leader_lock::Desk,
    messages::{Answer, Ask},
};

/// A newcomer gets its copy within two or three seconds, and an election is not much slower.
const WITHIN: Duration = Duration::from_secs(5);

/// Since when this node is known to have had everything. Whoever comes while another asks waits for the next answer: there is
/// one question at a time, however many ask.
#[derive(Default)]
pub(super) struct Abreast(Mutex<Option<Instant>>);

impl CatalogStore {
    /// Returns when this node knows every change that was confirmed before it was asked, with the number of the last one.
    pub async fn catch_up(&self) -> Result<u64, MetaError> {
        let Some(meta) = &self.meta else {
            return Ok(*self.watch().borrow());
        };
        let meta = meta.upgrade().ok_or(MetaError::NoQuorum)?;
        let came = Instant::now();
        let whole = async {
            let mut since = self.abreast.0.lock().await;
            if since.is_some_and(|since| since >= came) {
                return Ok(*self.watch().borrow());
            }
            let began = Instant::now();
            let mut map = meta.view.watch();
            // The sender lives as long as the view.
            drop(map.wait_for(|map| !map.nodes.is_empty()).await);
            if check_releases(&map.borrow()).is_ok() {
                let Answer::CatalogRevision(latest) =
                    meta.ask_leader(&Ask::CatalogRevision).await?
                else {
                    return Err(MetaError::Unknown);
                };
                drop(self.watch().wait_for(|known| *known >= latest).await);
            }
            *since = Some(began);
            Ok(*self.watch().borrow())
        };
        let caught_up = timeout(WITHIN, whole).await;
        caught_up.unwrap_or(Err(MetaError::NoQuorum))
    }
}

/// The number of the last change, if this node leads.
pub(super) async fn latest(desk: &Desk, groups: &dyn Groups, copy: &Copy) -> Answer {
    let turn = match desk.turn(groups).await {
        Ok(turn) => turn,
        Err(refused) => return refused,
    };
    match rows::head(groups) {
        Ok(head) => {
            let known = copy.read(|known| known.revision);
            turn.still(Answer::CatalogRevision(head.revision.max(known)))
        },
        Err(error) => Answer::Failed(error.to_string()),
    }
}
