//! Reacts to shard moves and membership changes. Durable sessions move with their shards, and
//! proxies reattach.

use std::{
    collections::BTreeMap,
    sync::{Arc, Weak},
    time::Duration,
};

use tokio::time::Instant;
use umbel_actors::tasks::{Next, Task};
use umbel_core::ids::ShardId;
use umbel_storage::nodes::{Owner, Peer};

use super::Connections;

/// Poll interval for changes that caused no notification.
const TICK: Duration = Duration::from_secs(1);

/// Ticks between two reconciliations of proxies with their durable sessions.
const RECONCILE_TICKS: u32 = 5;

/// The cluster state at the last check.
#[derive(Default)]
struct ObservedCluster {
    owners: BTreeMap<ShardId, Owner>,
    /// The peers, with the number of times that each has connected.
    peers: Vec<(Peer, u64)>,
    ticks: u32,
}

impl Connections {
    /// Starts following the cluster. Later calls are ignored.
    pub(crate) fn start_topology_watch(self: &Arc<Self>) {
        if !self.sessions.durable.begin_following() {
            return;
        }
        let connections = Weak::clone(&self.weak_self);
        let mut observed = ObservedCluster::default();
        let mut next_tick = Instant::now();
        let task = Task::new("mqtt_session_placement")
            .every(TICK)
            .on(self.common.nodes.changes());

        let run = move || {
            let Some(connections) = connections.upgrade() else {
                return Next::Stop;
            };
            // Changes of the cluster neither count as ticks nor delay them.
            let now = Instant::now();
            if now >= next_tick {
                observed.ticks += 1;
                next_tick = now + TICK;
            }

            connections.sessions.follow_shards();
            connections.follow_owners(&mut observed);
            connections.follow_peers(&mut observed);
            Next::After(next_tick - now)
        };
        task.spawn_fn(run).detach();
    }

    /// Reattaches proxies to the current shard owners.
    fn follow_owners(self: &Arc<Self>, observed: &mut ObservedCluster) {
        for shard in (0..self.common.ledger.shards()).map(ShardId) {
            let owner = self.common.nodes.owner(shard);
            let previous_owner = match owner {
                Some(owner) => observed.owners.insert(shard, owner),
                None => observed.owners.remove(&shard),
            };
            if owner.is_some() && previous_owner != owner {
                self.reattach_shard_proxies(shard);
            }
        }
    }

    /// Reconciles proxies after a link break, which may have lost messages.
    fn follow_peers(self: &Arc<Self>, observed: &mut ObservedCluster) {
        let nodes = &self.common.nodes;
        let peers = nodes.peers();
        // A paused node may have missed the break, but it sees the peer's new connection.
        let connect_counts = peers
            .iter()
            .map(|peer| (*peer, nodes.inbound_connects(peer.node)));
        let connect_counts: Vec<_> = connect_counts.collect();

        let has_changed = connect_counts != observed.peers;
        if has_changed {
            self.sessions.follow_gateways(&peers);
            observed.peers = connect_counts;
        }
        if has_changed || observed.ticks >= RECONCILE_TICKS {
            // The owner considers a message lost if it is still missing at the next reconciliation.
            observed.ticks = if has_changed { RECONCILE_TICKS - 1 } else { 0 };
            self.reconcile_proxies();
        }
    }
}
