//! Redirects the clients of a draining or overfull node to other nodes.

use std::{sync::Arc, time::Duration};

use tokio::task::coop::consume_budget;
use umbel_core::ids::{ClientId, ShardId};

use super::Connections;
use crate::broker::mailbox::Eviction;

/// Interval between batches of disconnects.
const BATCH_INTERVAL: Duration = Duration::from_millis(100);

impl Connections {
    /// See [`Broker::drain_connections`](crate::broker::Broker::drain_connections).
    pub(crate) async fn drain_connections(
        self: &Arc<Self>,
        clients_per_second: u32,
        servers: Vec<String>,
    ) -> usize {
        *self.other_servers.lock() = servers;
        let mut connected = Vec::new();
        for mailbox in self.connected.iter() {
            consume_budget().await;
            let epoch = mailbox.epoch();
            connected.push((mailbox, epoch));
        }

        let batches_per_second = 1_000 / BATCH_INTERVAL.as_millis().max(1);
        let batch_size =
            usize::try_from(u128::from(clients_per_second).div_ceil(batches_per_second))
                .unwrap_or(usize::MAX)
                .max(1);
        let mut evicted = 0;
        let mut batches = connected.chunks(batch_size).peekable();
        while let Some(batch) = batches.next() {
            for (mailbox, epoch) in batch {
                consume_budget().await;
                // Skip connections that were taken over meanwhile.
                let is_same_epoch = mailbox.epoch() == *epoch;
                evicted += usize::from(is_same_epoch && mailbox.evict(*epoch, Eviction::Moved));
            }
            if batches.peek().is_some() {
                tokio::time::sleep(BATCH_INTERVAL).await;
            }
        }

        tracing::info!(connections = evicted, "moved connections to other nodes");
        evicted
    }

    /// See [`Broker::shed_connections`](crate::broker::Broker::shed_connections).
    pub(crate) async fn shed_connections(
        &self,
        count: usize,
        duration: Duration,
        servers: Vec<String>,
    ) -> Option<usize> {
        let _guard = self.rebalance_lock.try_lock().ok()?;
        *self.other_servers.lock() = servers;

        let mut oldest_connections = Vec::new();
        for mailbox in self.connected.iter() {
            consume_budget().await;
            let state = mailbox.lock();
            if let Some(connection) = &state.connection {
                oldest_connections.push((
                    connection.connected_at,
                    Arc::clone(&mailbox),
                    mailbox.epoch(),
                ));
            }
        }
        if count < oldest_connections.len() {
            oldest_connections
                .select_nth_unstable_by_key(count, |(connected_at, ..)| *connected_at);
            oldest_connections.truncate(count);
        }

        let interval = duration
            / u32::try_from(oldest_connections.len())
                .unwrap_or(u32::MAX)
                .max(1);
        let mut next_eviction_at = tokio::time::Instant::now();
        let mut evicted = 0;
        for (_, mailbox, epoch) in oldest_connections {
            next_eviction_at += interval;
            tokio::time::sleep_until(next_eviction_at).await;
            evicted +=
                usize::from(mailbox.epoch() == epoch && mailbox.evict(epoch, Eviction::Moved));
        }

        tracing::info!(
            connections = evicted,
            "disconnected clients to rebalance the cluster"
        );
        Some(evicted)
    }

    /// See [`Broker::disconnect_shard`](crate::broker::Broker::disconnect_shard).
    pub(crate) async fn disconnect_shard(&self, shard: ShardId) -> usize {
        let mut count = 0;
        for mailbox in self.connected.scan_shard(shard) {
            consume_budget().await;
            count += usize::from(mailbox.evict(mailbox.epoch(), Eviction::Moved));
        }
        count
    }

    /// Returns the server for a drained client. The choice is stable per client and evenly
    /// distributed.
    pub(crate) fn server_reference(&self, client: &ClientId) -> Option<String> {
        let servers = self.other_servers.lock();
        let server_count = u16::try_from(servers.len()).unwrap_or(u16::MAX);
        // The hash that spreads clients over shards spreads them over servers as well.
        let slot = ShardId::for_key(client.as_str(), server_count);
        servers.get(usize::from(slot.0)).cloned()
    }
}
