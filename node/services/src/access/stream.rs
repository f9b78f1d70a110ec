//! Tracks the permissions of an open stream's reader, which may change or end.

use std::{sync::Arc, time::Duration};

use arc_swap::ArcSwap;
use tokio::time::{sleep, timeout};
use umbel_core::{
    access::{AccessScope, Area, Verb},
    changes::ReadScope,
};

use super::{
    principal::{AuthMethod, Principal},
    scope::Scope,
};
use crate::users::Gatekeeper;

/// Recheck even without a change notification, because tokens and sessions expire.
const RECHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The current principal of a stream.
#[derive(Clone)]
pub struct StreamPrincipal(Arc<ArcSwap<Principal>>);

impl StreamPrincipal {
    pub fn new(principal: Principal) -> Self {
        Self(Arc::new(ArcSwap::from_pointee(principal)))
    }

    /// Returns the current read scope for an area.
    pub fn read_scope(&self, area: Area) -> Scope {
        Scope(self.0.load().permissions.scope(area, Verb::Read))
    }

    pub fn change_scope(&self) -> ReadScope {
        ReadScope {
            shadows: self.read_scope(Area::Shadows).0,
            devices: self.read_scope(Area::Devices).0,
        }
    }

    /// Keeps the principal up to date, and resolves when it loses read permission on `area`.
    pub async fn wait_until_unauthorized(self, gatekeeper: Arc<dyn Gatekeeper>, area: Area) {
        if matches!(
            self.0.load().auth_method,
            AuthMethod::Local | AuthMethod::Anonymous
        ) {
            // Permissions based on the caller's location cannot change while the node runs.
            return std::future::pending().await;
        }

        let mut changes = gatekeeper.changes();
        loop {
            if let Ok(Err(_closed)) = timeout(RECHECK_INTERVAL, changes.changed()).await {
                sleep(RECHECK_INTERVAL).await;
            }

            let Ok(principal) = gatekeeper.revalidate(&self.0.load()) else {
                return;
            };
            if principal.permissions.scope(area, Verb::Read) == AccessScope::Nothing {
                return;
            }
            self.0.store(Arc::new(principal));
        }
    }
}
