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
        payload: HeartbeatPayload,
        permits: &Arc<PermitPool>,
    ) -> bool {
        let mut payloads = self.0.lock();
        if let Some((existing, _)) = payloads.get_mut(client) {
            *existing = payload;
            return true;
        }

        let Some(permit) = permits.try_acquire() else {
            return false;
        };
        payloads.insert(client.clone(), (payload, permit));
        true
    }

    pub(crate) fn get(&self, client: &ClientId) -> Option<HeartbeatPayload> {
        self.0
            .lock()
            .get(client)
            .map(|(payload, _)| payload.clone())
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
        let (payloads, permits) = (HeartbeatPayloads::default(), PermitPool::new(1));
        let [first, second] = ["a", "b"].map(|id| ClientId::parse(id).expect("an id"));
        let payload = |json: &str| HeartbeatPayload {
            at: Timestamp::default(),
            json: json.to_owned(),
        };

        assert!(payloads.insert(&first, payload("1"), &permits));
        assert!(!payloads.insert(&second, payload("2"), &permits));
        assert!(payloads.insert(&first, payload("3"), &permits));
        assert_eq!(
            (payloads.get(&first), payloads.get(&second)),
            (Some(payload("3")), None)
        );
        payloads.forget(&first);
        assert!(payloads.insert(&second, payload("2"), &permits));
    }
}
