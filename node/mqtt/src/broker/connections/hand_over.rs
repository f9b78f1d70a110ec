//! Redirects the clients of a draining node to other nodes.

use std::{sync::Arc, time::Duration};

use umbel_core::ids::{ClientId, ShardId};

use super::Connections;
use crate::broker::mailbox::Eviction;

/// Interval between batches of disconnects.
const BATCH_INTERVAL: Duration = Duration::from_millis(100);

impl Connections {
    /// See [`Broker::drain_connections`](crate::broker::Broker::drain_connections).
    pub(crate) async fn drain_connections(
        self: &Arc<Self>,
        rate: u32,
        servers: Vec<String>,
    ) -> usize {
        *self.other_servers.lock() = servers;
        let mut connected = Vec::new();
        self.connected
            .for_each(|mailbox| connected.push((Arc::clone(mailbox), mailbox.epoch())));
        let steps_a_second = 1_000 / BATCH_INTERVAL.as_millis().max(1);
        let step = usize::try_from(u128::from(rate).div_ceil(steps_a_second))
            .unwrap_or(usize::MAX)
            .max(1);
        let mut sent = 0;
        let mut steps = connected.chunks(step).peekable();
        while let Some(some) = steps.next() {
            for (mailbox, epoch) in some {
                // Skip connections that were taken over meanwhile.
                let is_same = mailbox.epoch() == *epoch;
                sent += usize::from(is_same && mailbox.evict(*epoch, Eviction::Moved));
            }
            if steps.peek().is_some() {
                tokio::time::sleep(BATCH_INTERVAL).await;
            }
        }
        tracing::info!(connections = sent, "moved connections to other nodes");
        sent
    }

    /// Returns the server for a drained client. The choice is stable per client and evenly
    /// distributed.
    pub(crate) fn server_reference(&self, client: &ClientId) -> Option<String> {
        let servers = self.other_servers.lock();
        let count = u16::try_from(servers.len()).unwrap_or(u16::MAX);
        // The hash that spreads clients over shards spreads them over servers as well.
        let share = ShardId::for_key(client.as_str(), count);
        servers.get(usize::from(share.0)).cloned()
    }
}
