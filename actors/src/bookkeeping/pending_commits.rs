//! Devices whose last change has an unknown outcome. That can last as long as most disks are full.
//!
//! They accept no other change meanwhile. Their stored state is valid with or without the change,
//! so reads bypass the actor. New changes fail with the error that blocks the pending one.

use std::collections::BTreeMap;

use parking_lot::Mutex;
use umbel_core::ids::ClientId;

use crate::model::Refused;

/// The in-doubt devices of one shard. Each has an awake actor, which bounds their number.
#[derive(Debug, Default)]
pub(crate) struct InDoubtDevices(Mutex<BTreeMap<ClientId, Option<Refused>>>);

/// Marks a device as in doubt until dropped.
pub(crate) struct InDoubtGuard<'a>(&'a InDoubtDevices, &'a ClientId);

impl InDoubtDevices {
    pub(crate) fn wait<'a>(&'a self, client: &'a ClientId) -> InDoubtGuard<'a> {
        self.0.lock().insert(client.clone(), None);
        InDoubtGuard(self, client)
    }

    pub(crate) fn contains(&self, client: &ClientId) -> bool {
        self.0.lock().contains_key(client)
    }

    /// Rejects a change that would have to wait for disk space.
    pub(crate) fn admit(&self, client: &ClientId) -> Result<(), Refused> {
        match self.0.lock().get(client) {
            Some(Some(Refused::StorageFull)) => Err(Refused::StorageFull),
            Some(_) | None => Ok(()),
        }
    }
}

impl InDoubtGuard<'_> {
    /// Records the error that blocks the outcome.
    pub(crate) fn set_cause(&self, cause: Refused) {
        self.0.0.lock().insert(self.1.clone(), Some(cause));
    }
}

impl Drop for InDoubtGuard<'_> {
    fn drop(&mut self) {
        self.0.0.lock().remove(self.1);
    }
}
