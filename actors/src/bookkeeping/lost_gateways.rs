//! Tracks when gateways were lost, so that an owner change does not restart the grace period of
//! their clients.
//!
//! An owner keeps a gateway loss only in memory, because one commit per client would be too
//! expensive. Each node therefore records when peers disappear and since when each shard has been
//! continuously served. Only served time counts, because a client cannot reconnect to a shard
//! without an owner. A node that started later errs toward later times.

use std::{collections::BTreeMap, time::Duration};

use parking_lot::Mutex;
use umbel_core::{ids::NodeId, time::Tick};
use umbel_storage::nodes::{Boot, Nodes, Reachability};

use super::incarnations::Incarnation;

/// A longer time without an owner counts as an outage. A failover takes a second or two.
const OUTAGE_THRESHOLD: Duration = Duration::from_secs(5);

/// The observed state of a peer.
#[derive(Clone, Copy, Debug)]
struct PeerObservation {
    boot: Option<Boot>,
    /// Time by which all earlier incarnations had ended.
    started_at: Tick,
    /// Time at which the peer was first seen gone.
    gone_at: Option<Tick>,
}

/// Loss times, one entry per peer.
#[derive(Debug, Default)]
pub(crate) struct Departures(Mutex<BTreeMap<NodeId, PeerObservation>>);

impl Departures {
    /// Updates the entries from the peer list.
    pub(crate) fn update_peers(&self, nodes: &dyn Nodes, now: Tick) {
        let mut peers = self.0.lock();
        for peer in nodes.peers() {
            let new_entry = PeerObservation {
                boot: peer.boot,
                started_at: now,
                gone_at: None,
            };
            let entry = peers.entry(peer.node).or_insert(new_entry);

            if entry.boot != peer.boot {
                let started_at = entry.gone_at.unwrap_or(now);
                *entry = PeerObservation {
                    started_at,
                    ..new_entry
                };
            }
            entry.gone_at = match peer.reachability {
                Reachability::Gone => entry.gone_at.or(Some(now)),
                Reachability::Connected | Reachability::Unreachable => None,
            };
        }
    }

    /// Returns the loss time of a gateway that is known to be gone.
    pub(crate) fn since(&self, incarnation: Incarnation, nodes: &dyn Nodes, now: Tick) -> Tick {
        if incarnation.node == nodes.me() {
            return Tick::default(); // An earlier incarnation of this node ended before this process started.
        }
        self.update_peers(nodes, now);
        match self.0.lock().get(&incarnation.node) {
            Some(peer) if peer.boot.is_some_and(|boot| boot.0 > incarnation.boot) => {
                peer.started_at
            },
            Some(peer) => peer.gone_at.unwrap_or(now),
            None => now,
        }
    }
}

/// Tracks since when a shard has had an owner.
#[derive(Debug, Default)]
pub(crate) struct ShardUptime(Mutex<Option<Span>>);

#[derive(Clone, Copy, Debug)]
struct Span {
    since: Tick,
    last_served: Tick,
}

impl ShardUptime {
    /// Records that the shard is served now.
    pub(crate) fn mark_served(&self, now: Tick) {
        let since = self.since(now);
        *self.0.lock() = Some(Span {
            since,
            last_served: now,
        });
    }

    /// The last time that the shard was seen served.
    #[cfg(test)]
    pub(crate) fn last(&self) -> Option<Tick> {
        self.0.lock().map(|span| span.last_served)
    }

    /// The start of the current period without an outage, or `now` after an outage.
    pub(crate) fn since(&self, now: Tick) -> Tick {
        let span = *self.0.lock();
        span.filter(|span| now - span.last_served < OUTAGE_THRESHOLD)
            .map_or(now, |span| span.since)
    }
}

#[cfg(test)]
mod tests {
    use umbel_storage::{memory::MemoryNodes, nodes::Peer};

    use super::*;

    const fn at(seconds: u64) -> Tick {
        Tick::from_millis(1_000 * seconds)
    }

    #[test]
    fn the_loss_time_of_a_gateway_survives_its_restart() {
        let nodes = MemoryNodes::new(NodeId(1), Boot(1));
        let set_peer = |boot, reachability| {
            nodes.set_peer(Peer {
                node: NodeId(2),
                boot: Some(Boot(boot)),
                reachability,
            });
        };
        let incarnation = |boot| Incarnation {
            node: NodeId(2),
            boot,
        };
        let departures = Departures::default();

        set_peer(5, Reachability::Connected);
        departures.update_peers(&nodes, at(1));
        set_peer(5, Reachability::Gone);
        departures.update_peers(&nodes, at(10));
        assert_eq!(departures.since(incarnation(5), &nodes, at(20)), at(10));
        set_peer(6, Reachability::Connected);
        assert_eq!(departures.since(incarnation(5), &nodes, at(30)), at(10));

        // The gateway was only partitioned for a while.
        set_peer(6, Reachability::Gone);
        departures.update_peers(&nodes, at(40));
        set_peer(6, Reachability::Connected);
        departures.update_peers(&nodes, at(50));
        set_peer(6, Reachability::Gone);
        assert_eq!(departures.since(incarnation(6), &nodes, at(60)), at(60));
    }

    #[test]
    fn an_outage_restarts_the_uptime() {
        let uptime = ShardUptime::default();
        assert_eq!(uptime.since(at(3)), at(3));
        for second in [5, 7, 11, 12] {
            uptime.mark_served(at(second));
        }
        assert_eq!(uptime.since(at(14)), at(5), "a failover is not an outage");
        uptime.mark_served(at(30));
        assert_eq!(uptime.since(at(31)), at(30));
    }
}
