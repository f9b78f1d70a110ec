//! Staged rotation of the gossip encryption key, so that no node is cut off.
//!
//! An operator requests a new key, and the rest follows from the map. Every node decrypts with all
//! keys in the map, and encrypts with the new key after [`KEY_PROPAGATION_DELAY`]. After the same
//! delay again, the meta leader deletes the old key. A new leader resumes from the map, and both
//! keys work until then.

use std::time::Duration;

use super::{
    command::ClusterCommandError,
    map::{ClusterMap, GossipKey, Row},
    secret::Secret,
};
use crate::time::Timestamp;

pub(super) const KEY_BYTES: usize = 32;
/// The current key and its successor.
const KEYS_MAX: usize = 2;
/// Time allowed for a key to reach every node. Replication takes milliseconds. The rest covers busy
/// nodes and some seconds of clock skew.
const KEY_PROPAGATION_DELAY: Duration = Duration::from_secs(10);

impl GossipKey {
    /// Returns the absolute time between `now` and the key's creation, so that a timestamp from a
    /// wrong clock cannot stall the rotation.
    fn age(&self, now: Timestamp) -> Duration {
        now.since(self.created_at).max(self.created_at.since(now))
    }
}

impl ClusterMap {
    /// Returns the key to encrypt with: the newest that has had time to reach every node. All keys
    /// can decrypt.
    pub fn active_gossip_key(&self, now: Timestamp) -> Option<u32> {
        let mut newest_first = self.gossip_keys.iter().rev();
        let propagated_key = newest_first.find(|(_, key)| key.age(now) >= KEY_PROPAGATION_DELAY);
        propagated_key
            .or_else(|| self.gossip_keys.first_key_value())
            .map(|(id, _)| *id)
    }

    /// Returns the time until [`Self::active_gossip_key`] changes without a map update, if it will.
    pub fn time_until_next_key(&self, now: Timestamp) -> Option<Duration> {
        let (newest_id, key) = self.gossip_keys.last_key_value()?;
        let is_pending = self.active_gossip_key(now) != Some(*newest_id);
        is_pending.then(|| (key.created_at + KEY_PROPAGATION_DELAY).since(now))
    }

    /// Returns whether a rotation is in progress, so that an older key still decrypts.
    pub fn is_rotating_key(&self) -> bool {
        self.gossip_keys.len() > 1
    }

    /// Returns whether the old key can be deleted, because every node has had time to switch.
    pub fn has_retired_key(&self, now: Timestamp) -> bool {
        let newest = self.gossip_keys.last_key_value();
        self.is_rotating_key()
            && newest.is_some_and(|(_, key)| key.age(now) >= KEY_PROPAGATION_DELAY * 2)
    }
}

/// Adds a key, unless a rotation is in progress: a third key would displace one that is in use.
pub(super) fn rotate(
    map: &ClusterMap,
    id: u32,
    key: &Secret,
    now: Timestamp,
) -> Result<Vec<Row>, ClusterCommandError> {
    if key.expose().len() != KEY_BYTES {
        return Err(ClusterCommandError::Invalid {
            subject: "gossip key".into(),
        });
    }
    if map.gossip_keys.len() >= KEYS_MAX {
        return Err(ClusterCommandError::TooMany {
            subject: "gossip keys".into(),
            max: KEYS_MAX,
        });
    }

    let new_key = GossipKey {
        key: key.clone(),
        created_at: now,
    };
    Ok(vec![Row::GossipKey(id, Some(new_key))])
}

/// Deletes all keys but the newest, once no node encrypts with them.
pub(super) fn remove_retired(map: &ClusterMap, now: Timestamp) -> Vec<Row> {
    if !map.has_retired_key(now) {
        return Vec::new();
    }
    let newest_id = map.gossip_keys.keys().next_back();
    let retired_ids = map.gossip_keys.keys().filter(|id| Some(*id) != newest_id);
    retired_ids.map(|id| Row::GossipKey(*id, None)).collect()
}
