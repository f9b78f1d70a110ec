//! Takes a node out of service in order: operator drains, partitions, and shard handover at shutdown.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use tokio::{
    sync::Semaphore,
    task::{JoinHandle, JoinSet},
    time::{sleep, timeout},
};
use umbel_cluster::{Members, Shards, meta::Meta};
use umbel_core::{
    cluster::{ClusterMap, Node, NodeState},
    ids::{NodeId, ShardId},
    placement::Partition,
    supervision::critical,
};
use umbel_mqtt::broker::Broker;
use umbel_storage::{
    Ledger,
    nodes::{Nodes, Reachability},
};

/// Interval at which a drain checks for remaining shards and new clients.
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// Maximum wait for shards to move before clients are moved. The drain must proceed even if shards
/// are stuck.
const SHARD_MOVE_TIMEOUT: Duration = Duration::from_mins(2);
/// Limited because each transfer briefly pauses the shard's clients.
const TRANSFER_CONCURRENCY: usize = 8;
/// Time for load balancers to notice that a node is unready. Until then, clients would return to it.
const RELEASE_DELAY: Duration = Duration::from_secs(10);
/// Time that clients may stay if they return to a partitioned node. They may know no other address.
const RELEASE_INTERVAL: Duration = Duration::from_mins(5);

/// Moves clients to other nodes when an operator drains this one, or a partition cuts it off.
pub struct Drainer {
    pub meta: Arc<Meta>,
    pub nodes: Arc<dyn Nodes>,
    pub shards: Arc<Shards>,
    pub broker: Arc<Broker>,
    /// Clients per second.
    pub clients_per_second: u32,
}

impl Drainer {
    /// Spawns the task, which runs until aborted.
    pub fn start(self) -> JoinHandle<()> {
        tokio::spawn(critical("drain", async move {
            let repairs = crate::repair::disconnect_repaired_shards(
                Arc::clone(&self.meta),
                Arc::clone(&self.broker),
            );
            tokio::join!(repairs, self.follow_drains(), self.follow_partitions());
        }))
    }

    async fn follow_partitions(&self) {
        let mut links = self.meta.links();
        loop {
            let partition = links.borrow_and_update().partition;
            tokio::select! {
                biased;
                changed = links.wait_for(|status| status.partition != partition) => {
                    if changed.is_err() {
                        return;
                    }
                },
                () = self.release_clients(partition) => {},
            }
        }
    }

    /// Runs until it is canceled.
    async fn release_clients(&self, partition: Option<Partition>) {
        let Some(reason) = partition else {
            return std::future::pending().await;
        };

        sleep(RELEASE_DELAY).await;
        loop {
            if self.broker.connected() > 0 {
                tracing::warn!(%reason, "disconnecting clients, so that they move to other nodes");
            }

            // The quorum is among the nodes that an isolated node cannot reach.
            let is_isolated = reason == Partition::Isolated;
            let peers = self.nodes.peers().into_iter();
            let targets = peers
                .filter(|peer| (peer.reachability == Reachability::Connected) != is_isolated)
                .map(|peer| peer.node)
                .collect();
            let addresses = gateways(&self.meta.map(), &targets).unwrap_or_default();
            self.broker
                .drain_connections(self.clients_per_second, addresses)
                .await;
            sleep(RELEASE_INTERVAL).await;
        }
    }

    async fn follow_drains(&self) {
        let mut map = self.meta.watch();
        loop {
            if map
                .wait_for(|map| is_draining(map, self.nodes.me()))
                .await
                .is_err()
            {
                return;
            }
            tracing::info!(
                "draining this node at an operator's request: shards first, then clients"
            );
            self.drain().await;
        }
    }

    /// Waits for the shards to move, then moves clients for as long as the node is draining.
    async fn drain(&self) {
        let still_draining = || is_draining(&self.meta.map(), self.nodes.me());
        let shards_moved = async {
            while still_draining() && self.owns_shards() {
                sleep(POLL_INTERVAL).await;
            }
        };
        let (shard_move, ()) = tokio::join!(
            timeout(SHARD_MOVE_TIMEOUT, shards_moved),
            sleep(RELEASE_DELAY)
        );
        if shard_move.is_err() {
            tracing::warn!("timed out moving this node's shards; moving its clients anyway");
        }

        while still_draining() {
            if let Some(addresses) = self.other_gateways() {
                let sent = self
                    .broker
                    .drain_connections(self.clients_per_second, addresses)
                    .await;
                if sent > 0 {
                    tracing::info!(sent, "moved clients to other nodes");
                }
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    fn owns_shards(&self) -> bool {
        let hosted = self.shards.hosted().into_iter();
        let mut shards = hosted.filter(|shard| *shard != ShardId::META);
        shards.any(|shard| self.shards.term(shard).is_some())
    }

    /// Returns the advertised addresses of the other gateways, or `None` if no gateway is
    /// available.
    fn other_gateways(&self) -> Option<Vec<String>> {
        let peers = self.nodes.peers().into_iter();
        let reachable = peers
            .filter(|peer| peer.reachability == Reachability::Connected)
            .map(|peer| peer.node)
            .collect();
        gateways(&self.meta.map(), &reachable)
    }
}

/// Returns the advertised client addresses of active, reachable gateways, or `None` if there is no
/// such gateway.
fn gateways(map: &ClusterMap, reachable: &BTreeSet<NodeId>) -> Option<Vec<String>> {
    let accepts_clients = |id: &NodeId, node: &Node| {
        reachable.contains(id) && node.profile.roles.gateway && node.is_active()
    };
    let mut gateways = map
        .members()
        .filter(|(id, node)| accepts_clients(id, node))
        .peekable();
    gateways.peek()?;
    let addresses = gateways.filter_map(|(_, node)| node.profile.addresses.client.clone());
    Some(addresses.collect())
}

fn is_draining(map: &ClusterMap, node: NodeId) -> bool {
    let state = map.nodes.get(&node).map(|node| node.state);
    matches!(
        state,
        Some(NodeState::Draining | NodeState::Drained | NodeState::Leaving)
    )
}

/// Transfers every shard that this node owns to another voter, to avoid elections when it stops.
/// Shards not transferred in time hold an election.
pub async fn hand_over(shards: &Arc<Shards>, nodes: &Arc<dyn Nodes>, time_limit: Duration) {
    let owned_shards: Vec<ShardId> = shards
        .hosted()
        .into_iter()
        .filter(|id| shards.term(*id).is_some())
        .collect();
    if owned_shards.is_empty() {
        return;
    }

    let peers = nodes.peers().into_iter();
    let reachable: BTreeSet<NodeId> = peers
        .filter(|peer| peer.reachability == Reachability::Connected)
        .map(|peer| peer.node)
        .collect();

    let mut assigned_counts = BTreeMap::new();
    let permits = Arc::new(Semaphore::new(TRANSFER_CONCURRENCY));
    let mut transfers = JoinSet::new();
    for shard in owned_shards.iter().copied() {
        let successor = shards
            .members(shard)
            .and_then(|members| pick_successor(&members, &reachable, &mut assigned_counts));
        let Some(successor) = successor else { continue };
        let shards = Arc::clone(shards);
        let permits = Arc::clone(&permits);
        transfers.spawn(async move {
            let _permit = permits.acquire_owned().await;
            shards
                .transfer(shard, successor)
                .await
                .map_err(|error| (shard, error))
        });
    }

    let all_transfers = async {
        let mut moved = 0;
        while let Some(transfer) = transfers.join_next().await {
            match transfer {
                Ok(Ok(())) => moved += 1,
                Ok(Err((shard, error))) => {
                    tracing::info!(%shard, %error, "cannot transfer shard ownership; the shard will elect an owner");
                },
                Err(panic) => tracing::error!(%panic, "a shard ownership transfer task failed"),
            }
        }
        moved
    };

    match timeout(time_limit, all_transfers).await {
        Ok(moved) => tracing::info!(
            moved,
            of = owned_shards.len(),
            "shard ownership transferred"
        ),
        Err(_elapsed) => tracing::warn!("shard transfer timed out; the rest will elect owners"),
    }
}

/// Picks a shard's next owner among the reachable voters. Prefers those that are caught up, then
/// the one given the fewest shards so far.
fn pick_successor(
    members: &Members,
    reachable: &BTreeSet<NodeId>,
    assigned_counts: &mut BTreeMap<NodeId, usize>,
) -> Option<NodeId> {
    let candidates = members.voters.intersection(reachable);
    let best = candidates.min_by_key(|node| {
        let is_lagging = !members.caught_up.contains(node);
        (
            is_lagging,
            assigned_counts.get(node).copied().unwrap_or_default(),
            **node,
        )
    });

    let successor = *best?;
    *assigned_counts.entry(successor).or_default() += 1;
    Some(successor)
}

#[cfg(test)]
mod tests {
    use umbel_core::{
        cluster::{Addresses, Profile, Roles},
        time::Timestamp,
    };

    use super::*;

    fn set(ids: &[u64]) -> BTreeSet<NodeId> {
        ids.iter().copied().map(NodeId).collect()
    }

    #[test]
    fn clients_are_redirected_to_all_reachable_active_gateways() {
        let gateway = |address: Option<&str>, state| {
            let socket_address = "10.0.0.1:7400".parse().unwrap();
            let addresses = Addresses {
                link: socket_address,
                gossip: socket_address,
                client: address.map(str::to_owned),
            };
            let profile = Profile {
                addresses,
                zone: String::new(),
                roles: Roles::default(),
                version: String::new(),
            };
            Node {
                profile,
                state,
                admitted_at: Timestamp::default(),
            }
        };
        let active = NodeState::Active;
        let mut map = ClusterMap::default();
        let no_gateway = {
            let mut node = gateway(Some("five:8883"), active);
            node.profile.roles.gateway = false;
            node
        };
        map.nodes.extend([
            (NodeId(1), gateway(Some("one:8883"), NodeState::Draining)),
            (NodeId(2), gateway(Some("two:8883"), active)),
            (NodeId(3), gateway(Some("three:8883"), active)),
            (NodeId(4), gateway(None, active)),
            (NodeId(5), no_gateway),
            (NodeId(6), gateway(Some("six:8883"), active)),
        ]);
        let expected = ["two:8883", "three:8883"].map(str::to_owned);
        assert_eq!(
            gateways(&map, &set(&[1, 2, 3, 4, 5])),
            Some(expected.into())
        );
        assert_eq!(
            gateways(&map, &set(&[4])),
            Some(Vec::new()),
            "the gateway advertises no address"
        );
        assert_eq!(gateways(&map, &set(&[1, 5])), None);
    }

    #[test]
    fn shards_are_spread_over_reachable_caught_up_voters() {
        let members = Members {
            new_voters: [].into(),
            voters: set(&[1, 2, 3, 4]),
            learners: set(&[5]),
            joint: false,
            caught_up: set(&[2, 3, 5]),
        };
        let mut assigned = BTreeMap::new();
        let reachable = set(&[2, 3, 4, 5]);
        let successors = [(); 4].map(|()| {
            pick_successor(&members, &reachable, &mut assigned)
                .unwrap()
                .0
        });
        assert_eq!(successors, [2, 3, 2, 3]);
        assert_eq!(
            pick_successor(&members, &set(&[4]), &mut assigned),
            Some(NodeId(4))
        );
        assert_eq!(pick_successor(&members, &set(&[5]), &mut assigned), None);
    }
}
