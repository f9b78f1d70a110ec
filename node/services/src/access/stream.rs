//! Rights of somebody who has a stream open: they may change while it runs, or end.

use std::{sync::Arc, time::Duration};

use arc_swap::ArcSwap;
use tokio::time::{sleep, timeout};
use umbel_core::access::{Area, Reach, Verb};

use super::{
    principal::{Principal, Proof},
    scope::Scope,
};
use crate::users::Gatekeeper;

/// How long an answer counts if nobody says that something changed: tokens and sessions also end by their time.
const AGAIN: Duration = Duration::from_secs(1);

/// Whoever reads a stream, as they are at this moment.
#[derive(Clone)]
pub struct Reader(Arc<ArcSwap<Principal>>);

impl Reader {
    pub fn new(principal: Principal) -> Self {
        Self(Arc::new(ArcSwap::from_pointee(principal)))
    }

    /// How far they see now.
    pub fn sees(&self, area: Area) -> Scope {
        Scope(self.0.load().rights.reach(area, Verb::Read))
    }

    /// Keeps up with what they may do, and resolves when they may not see this area any more.
    pub async fn until_shut_out(self, gatekeeper: Arc<dyn Gatekeeper>, area: Area) {
        if matches!(self.0.load().by, Proof::Local | Proof::Nothing) {
            // The rights of a place, which nobody can take away while the node runs.
            return std::future::pending().await;
        }
        let mut changes = gatekeeper.changes();
        loop {
            if let Ok(Err(_closed)) = timeout(AGAIN, changes.changed()).await {
                sleep(AGAIN).await;
            }
            let Ok(now) = gatekeeper.again(&self.0.load()) else {
                return;
            };
            if now.rights.reach(area, Verb::Read) == Reach::Nothing {
                return;
            }
            self.0.store(Arc::new(now));
        }
    }
}
