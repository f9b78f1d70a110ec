//! Keeps a failover from repeating a message for a persistent session's QoS 0 subscription.
//!
//! Such a delivery has no row and no receipt, but the publisher's node retries its message. Only the
//! client's gateway sees the pushes of both owners. A push has no message ID, so the gateway compares
//! the receive time and the content.

use std::{
    collections::VecDeque,
    hash::{DefaultHasher, Hash as _, Hasher as _},
};

use parking_lot::Mutex;
use umbel_core::{
    ids::{ClientId, SessionEpoch},
    message::Qos,
};

use super::{common::Common, delivery::Delivery};

const PUSHES_PER_SHARD: usize = 1_024;
/// Bounds the cost of a large message.
const HASHED_BYTES_MAX: usize = 256;

struct RecentPush {
    fingerprint: u64,
    /// Equal messages within one attachment to the owner are separate publishes.
    generation: u64,
}

/// The last QoS 1 and 2 messages that each shard has pushed to this gateway at QoS 0.
pub(super) struct DowngradedPushes(Box<[Mutex<VecDeque<RecentPush>>]>);

impl DowngradedPushes {
    pub(super) fn new(shards: u16) -> Self {
        Self((0..shards).map(|_| Mutex::default()).collect())
    }
}

impl Common {
    /// Records a push. Returns false if the connection got the message in an earlier generation.
    pub(super) fn record_push(
        &self,
        client: &ClientId,
        epoch: SessionEpoch,
        generation: u64,
        delivery: &Delivery,
    ) -> bool {
        let message = &delivery.message;
        let is_downgraded = delivery.qos == Qos::AtMostOnce && message.qos > Qos::AtMostOnce;
        // Each SUBSCRIBE must get the retained message again.
        if !is_downgraded || delivery.retain || self.is_standalone() {
            return true;
        }
        let Some(recent) = self.downgraded.0.get(usize::from(self.shard_of(client).0)) else {
            return true;
        };

        let mut hasher = DefaultHasher::new();
        (client, epoch).hash(&mut hasher);
        (
            message.received_at.millis(),
            &message.publisher,
            &message.topic,
        )
            .hash(&mut hasher);
        message
            .payload
            .chunks(HASHED_BYTES_MAX)
            .next()
            .hash(&mut hasher);
        let fingerprint = hasher.finish();

        let mut recent = recent.lock();
        if recent
            .iter()
            .any(|push| push.fingerprint == fingerprint && push.generation != generation)
        {
            return false;
        }
        if recent.len() >= PUSHES_PER_SHARD {
            recent.pop_front();
        }
        recent.push_back(RecentPush {
            fingerprint,
            generation,
        });
        true
    }
}
