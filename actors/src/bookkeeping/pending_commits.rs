//! Devices that wait to learn whether their last change is committed. That may take as long as most disks are full.
//!
//! Nothing else may change them meanwhile, but what is stored of them is true: the change is not, or it is in there. So they are
//! read past their actors, and a change is refused for what holds up the one before.

use std::collections::BTreeMap;

use parking_lot::Mutex;
use umbel_core::ids::ClientId;

use crate::model::Refused;

/// See the module. Those of one shard; each has an actor that is awake, so they are bounded.
#[derive(Debug, Default)]
pub(crate) struct Unsettled(Mutex<BTreeMap<ClientId, Option<Refused>>>);

/// The device waits until this is dropped.
pub(crate) struct Waiting<'a>(&'a Unsettled, &'a ClientId);

impl Unsettled {
    pub(crate) fn wait<'a>(&'a self, client: &'a ClientId) -> Waiting<'a> {
        self.0.lock().insert(client.clone(), None);
        Waiting(self, client)
    }

    pub(crate) fn has(&self, client: &ClientId) -> bool {
        self.0.lock().contains_key(client)
    }

    /// Refuses a change that would wait for a disk with room.
    pub(crate) fn admit(&self, client: &ClientId) -> Result<(), Refused> {
        match self.0.lock().get(client) {
            Some(Some(Refused::StorageFull)) => Err(Refused::StorageFull),
            Some(_) | None => Ok(()),
        }
    }
}

impl Waiting<'_> {
    /// Why nobody can say yet.
    pub(crate) fn because(&self, why: Refused) {
        self.0.0.lock().insert(self.1.clone(), Some(why));
    }
}

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        self.0.0.lock().remove(self.1);
    }
}
