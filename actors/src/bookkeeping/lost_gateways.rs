//! Since when gateways are gone, so that the grace of their clients ends when it would have ended under one owner.
//!
//! What an owner concludes of a lost gateway is in its memory only: a commit for each client would cost too much when it matters
//! least. Each node sees for itself when another one goes, and since when a shard is served without a long break: only that time
//! counts, for a client cannot come back while nobody serves it. What a node cannot know, because it was started later, it takes
//! for later, never for earlier.

use std::{collections::BTreeMap, time::Duration};

use parking_lot::Mutex;
use umbel_core::{ids::NodeId, time::Tick};
use umbel_storage::nodes::{Boot, Nodes, Reach};

use super::incarnations::Life;

/// A shard without an owner for longer was not served: a failover takes a second or two.
const BREAK: Duration = Duration::from_secs(5);

/// What was seen of another node.
#[derive(Clone, Copy, Debug)]
struct Seen {
    boot: Option<Boot>,
    /// Its lives before this one were over by then.
    began: Tick,
    /// Since when it is gone, if it is.
    gone: Option<Tick>,
}

/// See the module. One entry for each node.
#[derive(Debug, Default)]
pub(crate) struct Departures(Mutex<BTreeMap<NodeId, Seen>>);

impl Departures {
    /// Looks at the other nodes.
    pub(crate) fn follow(&self, nodes: &dyn Nodes, now: Tick) {
        let mut all = self.0.lock();
        for peer in nodes.peers() {
            let new = Seen {
                boot: peer.boot,
                began: now,
                gone: None,
            };
            let seen = all.entry(peer.node).or_insert(new);
            if seen.boot != peer.boot {
                let began = seen.gone.unwrap_or(now);
                *seen = Seen { began, ..new };
            }
            seen.gone = match peer.reach {
                Reach::Gone => seen.gone.or(Some(now)),
                Reach::Connected | Reach::Unreachable => None,
            };
        }
    }

    /// Since when a gateway is gone that was judged to be.
    pub(crate) fn since(&self, life: Life, nodes: &dyn Nodes, now: Tick) -> Tick {
        if life.node == nodes.me() {
            return Tick::default(); // over before this process began
        }
        self.follow(nodes, now);
        match self.0.lock().get(&life.node) {
            Some(seen) if seen.boot.is_some_and(|boot| boot.0 > life.boot) => seen.began,
            Some(seen) => seen.gone.unwrap_or(now),
            None => now,
        }
    }
}

/// Since when a shard is served, by whomever.
#[derive(Debug, Default)]
pub(crate) struct Served(Mutex<Option<Span>>);

#[derive(Clone, Copy, Debug)]
struct Span {
    since: Tick,
    last: Tick,
}

impl Served {
    /// It is served now.
    pub(crate) fn note(&self, now: Tick) {
        let since = self.since(now);
        *self.0.lock() = Some(Span { since, last: now });
    }

    /// When it was last seen to be served.
    #[cfg(test)]
    pub(crate) fn last(&self) -> Option<Tick> {
        self.0.lock().map(|span| span.last)
    }

    /// Since when it has been served without a long break; now if there is one.
    pub(crate) fn since(&self, now: Tick) -> Tick {
        let span = *self.0.lock();
        span.filter(|span| now - span.last < BREAK)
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
    fn a_gateway_is_gone_since_it_was_first_seen_to_be_also_when_it_is_back() {
        let nodes = MemoryNodes::new(NodeId(1), Boot(1));
        let see = |boot, reach| {
            nodes.set_peer(Peer {
                node: NodeId(2),
                boot: Some(Boot(boot)),
                reach,
            });
        };
        let life = |boot| Life {
            node: NodeId(2),
            boot,
        };
        let departures = Departures::default();
        see(5, Reach::Connected);
        departures.follow(&nodes, at(1));
        see(5, Reach::Gone);
        departures.follow(&nodes, at(10));
        assert_eq!(departures.since(life(5), &nodes, at(20)), at(10));
        see(6, Reach::Connected);
        assert_eq!(departures.since(life(5), &nodes, at(30)), at(10));
        // It was only cut off for a while.
        see(6, Reach::Gone);
        departures.follow(&nodes, at(40));
        see(6, Reach::Connected);
        departures.follow(&nodes, at(50));
        see(6, Reach::Gone);
        assert_eq!(departures.since(life(6), &nodes, at(60)), at(60));
    }

    #[test]
    fn time_without_an_owner_is_no_time_to_come_back_in() {
        let served = Served::default();
        assert_eq!(served.since(at(3)), at(3));
        for second in [5, 7, 11, 12] {
            served.note(at(second));
        }
        assert_eq!(served.since(at(14)), at(5), "a failover is no break");
        served.note(at(30));
        assert_eq!(served.since(at(31)), at(30));
    }
}
