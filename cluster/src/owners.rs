//! This node's view of shard ownership, from local replicas and from the owners' announcements.
//!
//! An owner announces each change to all peers. It sends its full list when a link comes up and
//! every two seconds, which repairs lost messages. The highest term wins, and a node that is gone
//! owns nothing.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, OnceLock, Weak},
    time::Duration,
};

use bytes::Bytes;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::{sync::watch, task::JoinHandle, time::Instant};
use umbel_core::{
    cluster::{ClusterMap, Release},
    ids::{NodeId, ShardId, Term},
    supervision::critical,
};
use umbel_storage::{Boot, Ledger, Nodes, Owner, Peer, Reachability};

use crate::{
    control::{Control, Kind},
    link::{BoxFuture, Handler, Service, Transport},
    shards::Shards,
    wire,
};

/// Poll interval for local ownership during a leadership change. Changes are announced immediately.
const FAST_POLL_INTERVAL: Duration = Duration::from_millis(20);
const IDLE_POLL_INTERVAL: Duration = Duration::from_millis(250);
/// Interval between full announcements.
const ANNOUNCE_INTERVAL: Duration = Duration::from_secs(2);

/// An owner's announcement of its shards.
#[derive(Clone, Debug, Serialize, Deserialize)]
enum Announcement {
    /// The complete list.
    All(Vec<(ShardId, Term)>),
    /// An incremental update.
    Changed {
        gained: Vec<(ShardId, Term)>,
        lost: Vec<(ShardId, Term)>,
    },
}

#[derive(Default)]
struct OwnershipState {
    /// The latest announcements of peers.
    told: BTreeMap<ShardId, Owner>,
    /// Local ownership at the last poll.
    own: BTreeMap<ShardId, Term>,
}

/// Tracks peers and shard owners.
pub struct Owners {
    shards: Arc<Shards>,
    transport: Arc<dyn Transport>,
    known: Mutex<OwnershipState>,
    changes: watch::Sender<u64>,
    task: Mutex<Option<JoinHandle<()>>>,
    /// Set once the meta group has started. Until then, the oldest possible release is assumed.
    map: OnceLock<watch::Receiver<Arc<ClusterMap>>>,
    /// Caches the oldest release per map. Every message needs it, and computing it scans all
    /// members.
    oldest: Mutex<Option<(Arc<ClusterMap>, Release)>>,
}

impl Owners {
    /// Starts sending and receiving announcements.
    pub fn start(
        shards: Arc<Shards>,
        transport: Arc<dyn Transport>,
        control: &Control,
    ) -> Arc<Self> {
        let owners = Arc::new(Self {
            shards,
            transport,
            known: Mutex::default(),
            changes: watch::Sender::new(0),
            task: Mutex::default(),
            map: OnceLock::new(),
            oldest: Mutex::default(),
        });
        let ear = AnnouncementHandler(Arc::downgrade(&owners));
        control.register(Kind::Ownership, Arc::new(ear));
        let peers = owners.transport.peers();
        let task = tokio::spawn(critical(
            "owner_announcements",
            announce_loop(Arc::downgrade(&owners), peers),
        ));
        *owners.task.lock() = Some(task);
        owners
    }

    /// Attaches the cluster map, which provides the members' releases. Only the first call has an
    /// effect.
    pub fn follow(&self, map: watch::Receiver<Arc<ClusterMap>>) {
        if self.map.set(map).is_err() {
            tracing::warn!("a cluster map is already attached");
        }
    }

    /// Announces changes in local ownership to all connected peers.
    fn announce_changes(&self) {
        let now = self.owned();
        let mut known = self.known.lock();
        if known.own == now {
            return;
        }
        let differs = |from: &BTreeMap<ShardId, Term>, to: &BTreeMap<ShardId, Term>| {
            from.iter()
                .filter(|(shard, term)| to.get(shard) != Some(term))
                .map(|(shard, term)| (*shard, *term))
                .collect::<Vec<_>>()
        };
        let notice = Announcement::Changed {
            gained: differs(&now, &known.own),
            lost: differs(&known.own, &now),
        };
        known.own = now;
        drop(known);
        for peer in self.connected() {
            self.announce(peer, &notice);
        }
        self.changed();
    }

    fn announce_all(&self, peers: impl IntoIterator<Item = NodeId>) {
        let own = self.known.lock().own.clone();
        let notice = Announcement::All(own.into_iter().collect());
        for peer in peers {
            self.announce(peer, &notice);
        }
    }

    fn announce(&self, peer: NodeId, notice: &Announcement) {
        let body = Control::frame(Kind::Ownership, &wire::encode(notice));
        // A lost announcement is repeated within two seconds.
        if let Err(error) = self.transport.notify(peer, Service::Control, body) {
            tracing::trace!(node = peer.0, %error, "an ownership notice is lost");
        }
    }

    fn owned(&self) -> BTreeMap<ShardId, Term> {
        let hosted = self.shards.hosted();
        hosted
            .into_iter()
            .filter_map(|shard| Some((shard, self.shards.term(shard)?)))
            .collect()
    }

    fn connected(&self) -> BTreeSet<NodeId> {
        let peers = self.transport.peers();
        let peers = peers.borrow();
        peers
            .iter()
            .filter(|peer| peer.reach == Reachability::Connected)
            .map(|peer| peer.node)
            .collect()
    }

    fn handle_announcement(&self, from: NodeId, notice: Announcement) {
        let mut known = self.known.lock();
        let changed = match notice {
            Announcement::All(all) => {
                let named: BTreeSet<ShardId> = all.iter().map(|(shard, _)| *shard).collect();
                let before = known.told.len();
                known
                    .told
                    .retain(|shard, owner| owner.node != from || named.contains(shard));
                let fewer = known.told.len() < before;
                known.gained(from, all) || fewer
            },
            Announcement::Changed { gained, lost } => {
                let mut changed = false;
                for (shard, term) in lost {
                    changed |= known.lost(from, shard, term);
                }
                known.gained(from, gained) || changed
            },
        };
        drop(known);
        if changed {
            self.changed();
        }
    }

    /// Drops the announcements of peers that are gone.
    fn forget(&self, peers: &[Peer]) {
        let gone = |node: NodeId| {
            peers
                .iter()
                .find(|peer| peer.node == node)
                .is_none_or(|peer| peer.reach == Reachability::Gone)
        };
        let mut known = self.known.lock();
        known.told.retain(|_, owner| !gone(owner.node));
    }

    fn changed(&self) {
        self.changes.send_modify(|count| *count += 1);
    }
}

impl OwnershipState {
    fn gained(&mut self, from: NodeId, shards: Vec<(ShardId, Term)>) -> bool {
        let mut changed = false;
        for (shard, term) in shards {
            let older = self.told.get(&shard).is_some_and(|now| term <= now.term);
            if !older {
                self.told.insert(shard, Owner { node: from, term });
                changed = true;
            }
        }
        changed
    }

    fn lost(&mut self, from: NodeId, shard: ShardId, term: Term) -> bool {
        let known = self.told.get(&shard);
        if known.is_some_and(|known| known.node == from && known.term <= term) {
            self.told.remove(&shard);
            return true;
        }
        false
    }
}

impl Drop for Owners {
    fn drop(&mut self) {
        let task = self.task.lock().take();
        if let Some(task) = task {
            task.abort();
        }
    }
}

async fn announce_loop(owners: Weak<Owners>, mut peers: watch::Receiver<Vec<Peer>>) {
    let Some(attention) = owners
        .upgrade()
        .and_then(|owners| owners.shards.poll_rate())
    else {
        return;
    };
    let mut looks = attention.interval(FAST_POLL_INTERVAL, IDLE_POLL_INTERVAL);
    let mut repeat_at = Instant::now();
    let mut linked = BTreeMap::new();
    loop {
        let changed = tokio::select! {
            _ = looks.tick() => false,
            changed = peers.changed() => changed.is_ok(),
        };
        let Some(owners) = owners.upgrade() else {
            return;
        };
        owners.announce_changes();
        let has_replicas = owners.shards.has_replicas();
        owners.transport.set_fast_failure_detection(has_replicas);
        if changed {
            let now = peers.borrow_and_update().clone();
            owners.forget(&now);
            let links: BTreeMap<NodeId, Option<Boot>> = now
                .iter()
                .filter(|peer| peer.reach == Reachability::Connected)
                .map(|peer| (peer.node, peer.boot))
                .collect();
            let fresh = links
                .iter()
                .filter(|(node, boot)| linked.get(*node) != Some(*boot));
            owners.announce_all(fresh.map(|(node, _)| *node).collect::<Vec<_>>());
            linked = links;
            owners.changed();
        }
        if Instant::now() >= repeat_at {
            repeat_at = Instant::now() + ANNOUNCE_INTERVAL;
            // A node without replicas has nothing to announce.
            if has_replicas {
                owners.announce_all(owners.connected());
            }
        }
    }
}

/// Receives ownership announcements.
struct AnnouncementHandler(Weak<Owners>);

impl Handler for AnnouncementHandler {
    fn request(&self, _from: NodeId, _body: Bytes) -> BoxFuture<'static, Result<Bytes, String>> {
        Box::pin(async { Err("shard owner announcements are one-way messages".to_owned()) })
    }

    fn notice(&self, from: NodeId, body: Bytes) {
        let Some(owners) = self.0.upgrade() else {
            return;
        };
        match wire::decode(&body) {
            Ok(notice) => owners.handle_announcement(from, notice),
            Err(error) => {
                tracing::warn!(node = from.0, %error, "cannot decode a shard ownership notification");
            },
        }
    }
}

impl Nodes for Owners {
    fn me(&self) -> NodeId {
        self.transport.me()
    }

    fn boot(&self) -> Boot {
        self.shards.boot()
    }

    fn owner(&self, shard: ShardId) -> Option<Owner> {
        let local = self.shards.owner(shard);
        // Local knowledge wins unless an announcement has a later term.
        let told = self.known.lock().told.get(&shard).copied();
        later(local, told)
    }

    fn peers(&self) -> Vec<Peer> {
        self.transport.peers().borrow().clone()
    }

    fn inbound_connects(&self, from: NodeId) -> u64 {
        self.transport.inbound_connects(from)
    }

    fn oldest_release(&self) -> Release {
        let Some(map) = self.map.get().map(watch::Receiver::borrow) else {
            return Release::FIRST;
        };
        let mut oldest = self.oldest.lock();
        match &*oldest {
            Some((asked, release)) if Arc::ptr_eq(asked, &map) => *release,
            Some(_) | None => oldest.insert((Arc::clone(&map), map.oldest_release())).1,
        }
    }

    fn changes(&self) -> watch::Receiver<u64> {
        self.changes.subscribe()
    }
}

fn later(one: Option<Owner>, other: Option<Owner>) -> Option<Owner> {
    match (one, other) {
        (Some(one), Some(other)) if other.term > one.term => Some(other),
        (one, other) => one.or(other),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wire::golden::assert_golden;

    #[test]
    fn announcement_wire_format_is_stable() {
        let (own, none) = (vec![(ShardId(3), Term(4))], Vec::new());
        assert_golden(&Announcement::All(own.clone()), "00010304");
        let (gained, lost) = (own, none);
        assert_golden(&Announcement::Changed { gained, lost }, "0101030400");
    }
}
