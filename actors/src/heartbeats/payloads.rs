//! The last heartbeat payload of each device. Kept only in memory, because a new owner gets the
//! next heartbeat.
//!
//! The payload is stored verbatim for display. Streams and [`crate::streams::latest`] handle its
//! metrics.

use std::{collections::HashMap, sync::Arc};

use parking_lot::Mutex;
use umbel_core::ids::ClientId;

use super::model::HeartbeatPayload;
use crate::bookkeeping::admission::{PermitPool, PoolPermit};

/// Payloads by device. Each holds a permit from the node-wide pool.
#[derive(Debug, Default)]
pub(crate) struct HeartbeatPayloads(Mutex<HashMap<ClientId, (HeartbeatPayload, PoolPermit)>>);

impl HeartbeatPayloads {
    /// Stores a payload. Returns `false` if the device is new and the table is full.
    pub(crate) fn insert(
        &self,
        client: &ClientId,
        words: HeartbeatPayload,
        places: &Arc<PermitPool>,
    ) -> bool {
        let mut all = self.0.lock();
        if let Some((before, _)) = all.get_mut(client) {
            *before = words;
            return true;
        }
        let Some(place) = places.try_acquire() else {
            return false;
        };
        all.insert(client.clone(), (words, place));
        true
    }

    pub(crate) fn get(&self, client: &ClientId) -> Option<HeartbeatPayload> {
        self.0.lock().get(client).map(|(words, _)| words.clone())
    }

    /// Removes a deleted device.
    pub(crate) fn forget(&self, client: &ClientId) {
        self.0.lock().remove(client);
    }

    /// Clears the table when the shard moves to another node.
    pub(crate) fn clear(&self) {
        self.0.lock().clear();
    }
}

#[cfg(test)]
mod tests {
    use umbel_core::time::Timestamp;

    use super::*;

    #[test]
    fn a_full_table_rejects_new_devices_but_accepts_updates() {
        let (all, places) = (HeartbeatPayloads::default(), PermitPool::new(1));
        let [one, other] = ["a", "b"].map(|id| ClientId::parse(id).expect("an id"));
        let words = |said: &str| HeartbeatPayload {
            at: Timestamp::default(),
            said: said.to_owned(),
        };
        assert!(all.insert(&one, words("1"), &places));
        assert!(!all.insert(&other, words("2"), &places));
        assert!(all.insert(&one, words("3"), &places));
        assert_eq!((all.get(&one), all.get(&other)), (Some(words("3")), None));
        all.forget(&one);
        assert!(all.insert(&other, words("2"), &places));
    }
}
