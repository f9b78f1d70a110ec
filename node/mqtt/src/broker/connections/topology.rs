//! What follows when shards move and nodes come and go: homes do with their shards, windows attach to where those are.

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

/// How often it is looked whether something changed of which nobody told.
const TICK: Duration = Duration::from_secs(1);

/// Ticks between two comparisons of windows with their homes.
const HOLD_TICKS: u32 = 5;

/// What was seen when it was last looked.
#[derive(Default)]
struct Seen {
    owners: BTreeMap<ShardId, Owner>,
    /// The other nodes, and how often each has called.
    peers: Vec<(Peer, u64)>,
    ticks: u32,
}

impl Connections {
    /// Follows the cluster. Only the first call counts.
    pub(crate) fn follow(self: &Arc<Self>) {
        if !self.sessions.homes.begin_following() {
            return;
        }
        let connections = Weak::clone(&self.this);
        let (mut seen, mut next_tick) = (Seen::default(), Instant::now());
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
                seen.ticks += 1;
                next_tick = now + TICK;
            }
            connections.sessions.follow_shards();
            connections.follow_owners(&mut seen);
            connections.follow_peers(&mut seen);
            Next::After(next_tick - now)
        };
        task.spawn_fn(run).detach();
    }

    /// Windows attach to where the homes are now.
    fn follow_owners(self: &Arc<Self>, seen: &mut Seen) {
        let mut has_moved = false;
        for shard in (0..self.common.ledger.shards()).map(ShardId) {
            let owner = self.common.nodes.owner(shard);
            let before = match owner {
                Some(owner) => seen.owners.insert(shard, owner),
                None => continue,
            };
            has_moved |= before != owner;
        }
        if has_moved || seen.ticks >= HOLD_TICKS {
            self.attach_moved();
        }
    }

    /// After a break, nobody knows what was lost in it: windows are compared with their homes.
    fn follow_peers(self: &Arc<Self>, seen: &mut Seen) {
        let nodes = &self.common.nodes;
        let peers = nodes.peers();
        // who stood still may not have noticed a break, but was called anew after it
        let called = peers.iter().map(|peer| (*peer, nodes.calls(peer.node)));
        let called: Vec<_> = called.collect();
        let has_changed = called != seen.peers;
        if has_changed {
            self.sessions.follow_gateways(&peers);
            seen.peers = called;
        }
        if has_changed || seen.ticks >= HOLD_TICKS {
            // A home takes for lost what was on its way at one comparison and is not there at the next.
            seen.ticks = if has_changed { HOLD_TICKS - 1 } else { 0 };
            self.compare_windows();
        }
    }
}
