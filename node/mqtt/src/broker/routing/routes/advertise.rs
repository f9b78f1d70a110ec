//! Advertisement of subscriptions: tells the other nodes the filters of this one, and hears theirs.

use std::{
    collections::BTreeSet,
    sync::{Arc, Weak, atomic::Ordering},
    time::Duration,
};

use tokio::time;
use umbel_actors::tasks::{self, Task};
use umbel_core::{
    backoff::{Backoff, Jitter},
    ids::{NodeId, ShardId, Term},
    time::Timestamp,
    topic::Filter,
};
use umbel_storage::{Boot, Peer, PeerError, Reach};

use super::{
    Routing,
    local::{Cursor, Said},
    table::Applied,
};
use crate::broker::{
    mailbox::{Eviction, Mailbox},
    metrics,
    peers::{
        Ask, Reply, routes as words,
        routes::{Advertisement, Dest},
    },
    ticket::{Outcome, Pending, start},
};

/// How long a subscription waits until every connected node knows it.
const KNOWN_WITHIN: Duration = Duration::from_secs(1);

/// How long a peer may take to hear one message.
const HEARD_WITHIN: Duration = Duration::from_secs(5);

/// How often a peer is asked whether it still knows what it was told, when there is nothing new.
const REMIND_EVERY: Duration = Duration::from_secs(5);
/// With more peers each is asked more seldom: the questions would grow with the square of the nodes. One that called anew is
/// asked all the same, because it may have stood still and forgotten this node meanwhile.
const REMINDED_OFTEN: usize = 10;

/// Before a peer that did not hear is spoken to again.
const AGAIN_AFTER: Duration = Duration::from_millis(50);

const REJECTED_BACKOFF: Backoff = Backoff {
    first: AGAIN_AFTER,
    max: HEARD_WITHIN,
    jitter: Jitter::None,
};

impl Routing {
    /// Starts to speak and to listen. Once, and not for a broker that is alone.
    pub(crate) fn start_routes(self: &Arc<Self>) {
        if !self.common.is_alone() {
            let (routing, mut spoken_to) = (Weak::clone(&self.this), BTreeSet::new());
            Task::new("mqtt_route_peers")
                .on(self.common.nodes.changes())
                .spawn_fn(move || follow(&routing, &mut spoken_to))
                .detach();
        }
    }

    /// Takes what another node's sessions want.
    pub(in crate::broker::routing) fn hear(
        &self,
        from: NodeId,
        said: &Advertisement,
    ) -> words::Reply {
        let applied = self.routes.table.write().hear(from, said);
        match applied {
            Applied::Yes => words::Reply::Heard,
            Applied::Missed => words::Reply::Missed,
        }
    }

    /// Whose sessions a mailbox counts among; `None` for what no other node has to know.
    fn dest(&self, filter: &Filter, mailbox: &Mailbox) -> Option<Dest> {
        if self.common.is_alone() || filter.is_own(mailbox.client()) {
            return None;
        }
        Some(if mailbox.is_home() {
            Dest::Shard(mailbox.shard())
        } else {
            Dest::Node(self.common.nodes.me())
        })
    }

    /// A session wants this; done when every node that is connected knows, or after a second. May be called under the
    /// mailbox's lock.
    pub(in crate::broker::routing) fn advertise(
        &self,
        filter: &Filter,
        mailbox: &Mailbox,
        is_new: bool,
    ) -> Pending {
        let Some(dest) = self.dest(filter, mailbox) else {
            return Pending::Ready(Outcome::Done);
        };
        let version = self.routes.change(|local| {
            if is_new {
                local.add(dest, filter);
            }
        });
        self.known(version)
    }

    /// A session does not want this any more.
    pub(in crate::broker::routing) fn withdraw(&self, filter: &Filter, mailbox: &Mailbox) {
        if let Some(dest) = self.dest(filter, mailbox) {
            self.routes.change(|local| local.remove(dest, filter));
        }
    }

    /// Says whether a member of a shared group is connected.
    pub(in crate::broker::routing) fn refresh_group(&self, filter: &Filter, mailbox: &Mailbox) {
        if self.common.is_alone() || filter.group().is_none() || !mailbox.is_home() {
            return;
        }
        let shard = mailbox.shard();
        let counts =
            |other: &Mailbox| other.is_home() && other.shard() == shard && other.is_connected();
        let connected = self.router.count_members(filter, counts);
        let is_connected = connected.is_some_and(|connected| connected > 0);
        self.routes
            .change(|local| local.set_connected(Dest::Shard(shard), filter, is_connected));
    }

    fn known(&self, version: u64) -> Pending {
        let peers = self.common.nodes.peers();
        if is_known(&self.routes.heard.borrow(), &peers, version) {
            return Pending::Ready(Outcome::Done);
        }
        let nodes = Arc::clone(&self.common.nodes);
        let mut heard = self.routes.heard.subscribe();
        start(Box::pin(async move {
            let mut changes = nodes.changes();
            let waiting = async {
                while !is_known(&heard.borrow_and_update(), &nodes.peers(), version) {
                    tokio::select! {
                        news = heard.changed() => if news.is_err() { return },
                        news = changes.changed() => if news.is_err() { return },
                    }
                }
            };
            if time::timeout(KNOWN_WITHIN, waiting).await.is_err() {
                tracing::debug!("timed out announcing a subscription to a node");
            }
            Outcome::Done
        }))
    }

    /// Whether anybody would get a message of this topic, here or elsewhere.
    pub(crate) fn is_wanted(&self, topic: &str) -> bool {
        self.router.is_wanted(topic) || self.routes.table.read().is_wanted(topic)
    }

    /// Whether every node and shard told once what its sessions want. Until then messages go everywhere: a node that was
    /// just started had better not be given clients.
    pub(crate) fn knows_routes(&self) -> bool {
        let is_oriented = &self.routes.is_oriented;
        if !is_oriented.load(Ordering::Acquire) && self.routes.table.read().blind() == 0 {
            is_oriented.store(true, Ordering::Release);
        }
        is_oriented.load(Ordering::Acquire)
    }

    /// Whether somebody would be known here who wants a message: a node that cannot be spoken to may have been asked for
    /// it meanwhile.
    pub(crate) fn sees_everybody(&self) -> bool {
        self.routes.sees_all.load(Ordering::Acquire)
    }

    fn life_of(&self, node: NodeId) -> Option<Boot> {
        let peers = self.common.nodes.peers();
        let peer = peers.iter().find(|peer| peer.node == node)?;
        peer.boot
    }

    /// Another node forgot what is wanted here, though it was not started again: it gave this node up, and messages with it.
    /// Clients that may have missed some, and have no durable session, connect anew: so they know.
    fn was_given_up(&self, by: NodeId, back_since: Timestamp) {
        let mut deaf = Vec::new();
        self.connected.for_each(|mailbox| {
            let state = mailbox.lock();
            let connection = state.connection.as_ref();
            let was_there = connection.is_some_and(|connection| connection.since <= back_since);
            let mut wanted = state.subscriptions.iter();
            if was_there
                && !mailbox.is_window()
                && wanted.any(|(filter, _)| self.dest(filter, mailbox).is_some())
            {
                deaf.push((Arc::clone(mailbox), mailbox.epoch()));
            }
        });
        for (mailbox, epoch) in &deaf {
            mailbox.evict(*epoch, Eviction::Moved);
        }
        if !deaf.is_empty() {
            tracing::warn!(
                %by,
                connections = deaf.len(),
                "this node was unreachable for too long: disconnecting clients that may have missed messages"
            );
        }
    }

    fn can_speak_to_all(&self, peers: &[Peer]) -> bool {
        let is_told = |peer: &Peer| matches!(peer.reach, Reach::Connected | Reach::Gone);
        let me = self.common.nodes.me();
        let is_near = |node: NodeId| {
            let mut there = peers.iter().filter(|peer| peer.reach == Reach::Connected);
            node == me || there.any(|peer| peer.node == node)
        };
        let mut shards = (0..self.common.ledger.shards()).map(ShardId);
        peers.iter().all(is_told)
            && shards.all(|shard| {
                let owner = self.common.nodes.owner(shard);
                owner.is_some_and(|owner| is_near(owner.node))
            })
    }

    /// Sets the gauges of what is known of other nodes.
    pub(crate) fn record_routes(&self) {
        if self.common.is_alone() {
            return;
        }
        let (elsewhere, blind) = {
            let table = self.routes.table.read();
            (table.len(), table.blind())
        };
        metrics::record_routes(&metrics::Known {
            elsewhere,
            blind,
            here: self.routes.local.lock().len(),
            waiting: self.routes.lanes.len(),
        });
    }

    /// All durable sessions of a shard are here, in this term.
    pub(crate) fn shard_ready(&self, shard: ShardId, term: Term) {
        Arc::make_mut(&mut *self.routes.homes.write()).insert(shard, term);
        self.routes.table.write().gained(shard, term);
        self.routes
            .change(|local| local.claim(Dest::Shard(shard), term));
    }

    /// The durable sessions of a shard are not here any more, or soon will not be.
    pub(crate) fn shard_lost(&self, shard: ShardId) {
        let dest = Dest::Shard(shard);
        self.routes.change(|local| {
            self.routes.table.write().lost(shard, local.wanted(dest));
            local.renounce(dest);
        });
        Arc::make_mut(&mut *self.routes.homes.write()).remove(&shard);
        self.routes.recent.forget(dest);
        self.retained.lose(shard);
    }
}

#[cfg(test)]
impl Routing {
    /// Whether every connected node knows what is wanted here, and this one what is wanted there.
    pub(crate) fn is_all_told(&self) -> bool {
        let version = self.routes.local.lock().version();
        is_known(
            &self.routes.heard.borrow(),
            &self.common.nodes.peers(),
            version,
        ) && self.routes.table.read().blind() == 0
    }

    /// How many messages wait for an owner.
    pub(crate) fn waiting_for_owners(&self) -> usize {
        self.routes.lanes.len()
    }

    /// How many filters of other nodes are known here.
    pub(crate) fn routes_len(&self) -> usize {
        self.routes.table.read().len()
    }
}

fn is_known(heard: &std::collections::BTreeMap<NodeId, u64>, peers: &[Peer], version: u64) -> bool {
    peers
        .iter()
        .filter(|peer| peer.reach == Reach::Connected)
        .all(|peer| heard.get(&peer.node).is_some_and(|upto| *upto >= version))
}

/// Keeps an eye on who is there, and speaks to whoever appears.
fn follow(routing: &Weak<Routing>, spoken_to: &mut BTreeSet<NodeId>) -> tasks::Next {
    let Some(routing) = routing.upgrade() else {
        return tasks::Next::Stop;
    };
    let peers = routing.common.nodes.peers();
    routing.routes.table.write().peers(&peers);
    let sees_all = routing.can_speak_to_all(&peers);
    routing.routes.sees_all.store(sees_all, Ordering::Release);
    for peer in peers {
        if spoken_to.insert(peer.node) {
            tokio::spawn(speak(Weak::clone(&routing.this), peer.node));
        }
    }
    tasks::Next::Scheduled
}

/// What is to be done for one peer.
enum Next {
    Say(Said),
    Rest,
    /// It is not there.
    Wait,
}

/// Tells one peer what it does not know, one message at a time: what changes meanwhile goes together in the next.
async fn speak(routing: Weak<Routing>, to: NodeId) {
    let (mut cursor, mut stream, mut sequence) = (Cursor::default(), 0, 0);
    let (mut changes, mut news) = {
        let Some(routing) = routing.upgrade() else {
            return;
        };
        (
            routing.common.nodes.changes(),
            routing.routes.version.subscribe(),
        )
    };
    // after a break the peer may have forgotten what it was told
    let (mut is_reminder_due, mut calls) = (false, 0);
    // the life in which it last heard, and since when it can be spoken to again
    let (mut heard_in, mut back_since) = (None, None);
    loop {
        changes.mark_unchanged();
        news.mark_unchanged();
        let next = {
            let Some(routing) = routing.upgrade() else {
                return;
            };
            next_for(&routing, to, &mut cursor)
        };
        let said = match next {
            Next::Say(said) => said,
            Next::Wait => {
                is_reminder_due = true;
                if changes.changed().await.is_err() {
                    return;
                }
                back_since = routing.upgrade().map(|routing| routing.common.now());
                continue;
            },
            Next::Rest if is_reminder_due => remind(),
            Next::Rest => tokio::select! {
                heard = news.changed() => match heard {
                    Ok(()) => continue,
                    Err(_) => return,
                },
                around = changes.changed() => match around {
                    Ok(()) => continue,
                    Err(_) => return,
                },
                () = reminder(&routing, to, &mut calls) => remind(),
            },
        };
        is_reminder_due = false;
        if said.is_first {
            (stream, sequence) = (stream + 1, 0);
        }
        let Some(heard) = say(&routing, to, (stream, sequence), said).await else {
            return;
        };
        let Some(routing) = routing.upgrade() else {
            return;
        };
        let life = routing.life_of(to);
        if heard {
            sequence += 1;
            (heard_in, back_since) = (life, None);
            continue;
        }
        cursor.restart();
        if life.is_some() && life == heard_in {
            routing.was_given_up(to, back_since.unwrap_or_else(|| routing.common.now()));
        }
    }
}

/// Waits until a peer is to be asked whether it still knows what it was told.
async fn reminder(routing: &Weak<Routing>, to: NodeId, calls: &mut u64) {
    for rests in 1.. {
        time::sleep(REMIND_EVERY).await;
        let Some(routing) = routing.upgrade() else {
            return;
        };
        let nodes = &routing.common.nodes;
        let has_called = std::mem::replace(calls, nodes.calls(to)) != *calls;
        if has_called || rests >= nodes.peers().len().div_ceil(REMINDED_OFTEN) {
            return;
        }
    }
}

/// Nothing, said to find out whether the peer still knows the rest.
const fn remind() -> Said {
    Said {
        items: Vec::new(),
        is_first: false,
    }
}

fn next_for(routing: &Routing, to: NodeId, cursor: &mut Cursor) -> Next {
    let is_connected = |peer: &Peer| peer.node == to && peer.reach == Reach::Connected;
    if !routing.common.nodes.peers().iter().any(is_connected) {
        return Next::Wait;
    }
    // what was read before is heard by now
    let covered = cursor.covered();
    routing.routes.heard.send_if_modified(|heard| {
        let before = heard.insert(to, covered);
        before != Some(covered)
    });
    // read first: what follows takes the lock again
    let read = cursor.read(&routing.routes.local.lock());
    match read {
        Some(said) => Next::Say(said),
        None if cursor.covered() > covered => next_for(routing, to, cursor),
        None => Next::Rest,
    }
}

/// Says it until it is heard; false if the peer missed something before it, `None` if this node is gone.
async fn say(
    routing: &Weak<Routing>,
    to: NodeId,
    (stream, sequence): (u64, u64),
    said: Said,
) -> Option<bool> {
    let mut advertisement = Advertisement {
        boot: Boot::default(),
        stream,
        sequence,
        items: said.items,
    };
    let mut rejections = 0;
    loop {
        let (asked, mut changes) = {
            let routing = routing.upgrade()?;
            advertisement.boot = routing.routes.boot;
            let ask = Ask::Routes(words::Ask::Advertise(advertisement.clone()));
            let changes = routing.common.nodes.changes();
            (routing.common.peers.ask(to, ask, HEARD_WITHIN), changes)
        };
        match asked.await {
            Ok(Reply::Routes(words::Reply::Heard)) => return Some(true),
            Ok(_) => return Some(false),
            Err(PeerError::Refused { why, .. }) => {
                let pause = REJECTED_BACKOFF.delay(rejections, 0);
                // a node that is starting listens soon
                if pause == HEARD_WITHIN {
                    tracing::warn!(%to, why, "a node rejected this node's subscription update");
                }
                time::sleep(pause).await;
                rejections += 1;
            },
            Err(PeerError::NotConnected(_)) => {
                // what is said to it waits here until it is back
                drop(time::timeout(HEARD_WITHIN, changes.changed()).await);
            },
            Err(PeerError::Busy(_) | PeerError::Unknown(_)) => time::sleep(AGAIN_AFTER).await,
        }
    }
}
