//! What this node holds as a gateway: its connections, those being opened, those given up, and ends that no owner has
//! recorded yet.
//!
//! At a million connections this table is looked at all the time, so what is open has small entries of its own, and whatever
//! comes and goes stands beside it. An end replaces the connection's entry, so the table never holds more than the node has had
//! connections at once since their owners were last reachable. Those given up have a bound.

use std::{collections::HashMap, sync::Arc, time::Duration};

use parking_lot::Mutex;
use tokio::time::Instant;
use umbel_core::{
    device::Disconnect,
    ids::{ClientId, SessionEpoch, ShardId},
    time::Tick,
};

use super::{activity::Beat, digest::Digest, rpc::Hold};
use crate::metrics::Totals;

/// Connects of one shard that were given up and are remembered one by one. Beyond, the whole shard is compared instead.
const DOUBTS_MAX: usize = 4_096;

/// What there is of a client beside its open connection.
#[derive(Default)]
struct Entry {
    opening: u32,
    /// Up to this one, no connection that is being opened will be held: an owner was told so.
    disclaimed: SessionEpoch,
    /// A connect was given up whose outcome is not known.
    doubt: Option<Doubt>,
    ended: Option<Box<Disconnect>>,
}

/// A connect that may be recorded although nobody holds it.
struct Doubt {
    since: Instant,
    /// An owner has looked.
    is_told: bool,
}

impl Entry {
    const fn is_empty(&self) -> bool {
        self.opening == 0 && self.doubt.is_none() && self.ended.is_none()
    }
}

/// The clients of a shard.
#[derive(Default)]
struct Clients {
    open: HashMap<ClientId, (SessionEpoch, Arc<Beat>)>,
    /// Those of which there is more to know. A few at any time.
    others: HashMap<ClientId, Entry>,
}

impl Clients {
    fn entry(&mut self, client: &ClientId) -> &mut Entry {
        self.others.entry(client.clone()).or_default()
    }

    /// Changes what there is of a client beside its connection, and forgets it if nothing is left.
    fn change(&mut self, client: &ClientId, change: impl FnOnce(&mut Entry)) {
        let Some(entry) = self.others.get_mut(client) else {
            return;
        };
        change(entry);
        if entry.is_empty() {
            self.others.remove(client);
            shrink(&mut self.others);
            shrink(&mut self.open);
        }
    }

    /// The epoch of the open connection.
    fn epoch(&self, client: &ClientId) -> Option<SessionEpoch> {
        self.open.get(client).map(|open| open.0)
    }
}

/// Gives back the room of a crowd that has gone: it would be kept, and walked each second.
fn shrink<V>(map: &mut HashMap<ClientId, V>) {
    let needed = map.len().max(8);
    if map.capacity() > needed * 8 {
        map.shrink_to(needed * 2);
    }
}

/// The table, by shard.
pub(crate) struct Gateway(Vec<Mutex<Clients>>);

/// What the gateway holds of one shard.
#[derive(Default)]
pub(crate) struct Held {
    pub(crate) connected: Vec<(ClientId, SessionEpoch)>,
    pub(crate) opening: Vec<ClientId>,
    pub(crate) ended: Vec<(ClientId, Disconnect)>,
}

/// A connection is being opened, until this is dropped.
pub(crate) struct Opening<'a> {
    clients: &'a Mutex<Clients>,
    client: &'a ClientId,
}

/// An owner was told that the connection is not held: its client has to be told, too.
#[derive(Debug)]
pub(crate) struct Disclaimed;

impl Gateway {
    pub(crate) fn new(shards: usize) -> Self {
        Self((0..shards.max(1)).map(|_| Mutex::default()).collect())
    }

    fn clients(&self, shard: ShardId) -> &Mutex<Clients> {
        self.0
            .get(usize::from(shard.0))
            .expect("the id is taken modulo the number of shards")
    }

    /// A client is about to be given a session. From now on no owner may call it unknown here.
    pub(crate) fn opening<'a>(&'a self, shard: ShardId, client: &'a ClientId) -> Opening<'a> {
        let clients = self.clients(shard);
        clients.lock().entry(client).opening += 1;
        Opening { clients, client }
    }

    /// A connection ended. False: a newer one of the client is here, so the end means nothing any more.
    pub(crate) fn end(&self, shard: ShardId, client: &ClientId, end: Disconnect) -> bool {
        let mut clients = self.clients(shard).lock();
        let known = clients.others.get(client);
        let ended = known.and_then(|entry| Some(entry.ended.as_ref()?.epoch));
        if clients.epoch(client).max(ended) > Some(end.epoch) {
            return false;
        }
        clients.open.remove(client);
        clients.entry(client).ended = Some(Box::new(end));
        true
    }

    /// The owner has recorded the end of this connection, or knows a newer one.
    pub(crate) fn recorded(&self, shard: ShardId, client: &ClientId, epoch: SessionEpoch) {
        self.clients(shard).lock().change(client, |entry| {
            if entry.ended.as_ref().is_some_and(|end| end.epoch <= epoch) {
                entry.ended = None;
            }
        });
    }

    /// A connection is given up without an end.
    pub(crate) fn forget(&self, shard: ShardId, client: &ClientId, epoch: SessionEpoch) {
        let mut clients = self.clients(shard).lock();
        if clients.epoch(client).is_some_and(|open| open <= epoch) {
            clients.open.remove(client);
        }
    }

    /// Whether this very connection is held.
    pub(crate) fn holds(&self, shard: ShardId, client: &ClientId, epoch: SessionEpoch) -> bool {
        self.clients(shard).lock().epoch(client) == Some(epoch)
    }

    /// What is to be said to an owner that asks for this very connection. Whoever is not told that it is held may give
    /// it to somebody else: one that is being opened, and whose epoch is still on its way here, is not opened any more.
    pub(crate) fn hold(&self, shard: ShardId, client: &ClientId, epoch: SessionEpoch) -> Hold {
        let mut clients = self.clients(shard).lock();
        if clients.epoch(client) == Some(epoch) {
            return Hold::Held;
        }
        let Some(entry) = clients.others.get_mut(client) else {
            return Hold::Not;
        };
        if let Some(end) = entry.ended.as_ref().filter(|end| end.epoch == epoch) {
            return Hold::Ended(**end);
        }
        if entry.opening > 0 {
            entry.disclaimed = entry.disclaimed.max(epoch);
        }
        Hold::Not
    }

    /// Connects that were given up and that no owner has looked at since, or not since `sure_after` later: until then a
    /// command may be on its way.
    pub(crate) fn doubts(
        &self,
        shard: ShardId,
        (now, sure_after): (Instant, Duration),
        max: usize,
    ) -> Vec<ClientId> {
        let clients = self.clients(shard).lock();
        let due = clients.others.iter().filter(|(_, entry)| {
            let is_due = |doubt: &Doubt| !doubt.is_told || doubt.is_sure(now, sure_after);
            // The next connect settles it if it succeeds.
            entry.opening == 0 && entry.doubt.as_ref().is_some_and(is_due)
        });
        due.map(|(client, _)| client.clone()).take(max).collect()
    }

    /// An owner has looked at what became of a connect that was given up. It was asked at this time.
    pub(super) fn reviewed(
        &self,
        shard: ShardId,
        client: &ClientId,
        (asked, sure_after): (Instant, Duration),
    ) {
        self.clients(shard).lock().change(client, |entry| {
            if let Some(doubt) = entry.doubt.as_mut().filter(|doubt| doubt.since <= asked) {
                doubt.is_told = true;
                if doubt.is_sure(asked, sure_after) {
                    entry.doubt = None;
                }
            }
        });
    }

    /// Whether a connection of the client is held or being opened.
    pub(crate) fn knows(&self, shard: ShardId, client: &ClientId) -> bool {
        let clients = self.clients(shard).lock();
        clients.open.contains_key(client) || clients.others.contains_key(client)
    }

    /// What [`Self::held`] comes to: the digest of open connections, and the other clients of which something is known.
    pub(crate) fn summary(&self, shard: ShardId) -> (Digest, Vec<ClientId>) {
        let clients = self.clients(shard).lock();
        let open = clients.open.iter();
        let open = open.map(|(client, (epoch, _))| Digest::of(client, *epoch));
        let others = clients.others.keys();
        let others = others.filter(|client| !clients.open.contains_key(*client));
        (open.sum(), others.cloned().collect())
    }

    pub(crate) fn held(&self, shard: ShardId) -> Held {
        let clients = self.clients(shard).lock();
        let open = clients.open.iter();
        let mut held = Held {
            connected: open
                .map(|(client, (epoch, _))| (client.clone(), *epoch))
                .collect(),
            ..Held::default()
        };
        for (client, entry) in &clients.others {
            if entry.opening > 0 {
                held.opening.push(client.clone());
            }
            if let Some(end) = &entry.ended {
                held.ended.push((client.clone(), **end));
            }
        }
        held
    }

    /// Ends that no owner has recorded yet.
    pub(crate) fn ends(&self, shard: ShardId, max: usize) -> Vec<(ClientId, Disconnect)> {
        let clients = self.clients(shard).lock();
        let ends = clients.others.iter().filter_map(|(client, entry)| {
            let end = entry.ended.as_ref()?;
            Some((client.clone(), **end))
        });
        ends.take(max).collect()
    }

    /// Who was heard of since this was last asked, and how many milliseconds ago.
    pub(crate) fn touched(&self, shard: ShardId, now: Tick) -> Vec<(ClientId, u32)> {
        let clients = self.clients(shard).lock();
        let touched = clients.open.iter().filter_map(|(client, (_, beat))| {
            let heard = beat.take()?;
            let ago = (now - heard).as_millis();
            Some((client.clone(), u32::try_from(ago).unwrap_or(u32::MAX)))
        });
        touched.collect()
    }

    pub(crate) fn totals(&self) -> Totals {
        let mut totals = Totals::default();
        for clients in &self.0 {
            let clients = clients.lock();
            totals.open += clients.open.len();
            for entry in clients.others.values() {
                totals.ends += usize::from(entry.ended.is_some());
                totals.doubts += usize::from(entry.doubt.is_some());
            }
        }
        totals
    }
}

impl Opening<'_> {
    /// The end of the client's connection before, which the owner may not have heard of.
    pub(crate) fn ended(&self) -> Option<Disconnect> {
        let clients = self.clients.lock();
        let ended = clients.others.get(self.client)?.ended.as_ref()?;
        Some(**ended)
    }

    /// The session is open. What was held of the client before is over, and so is what was given up.
    pub(crate) fn opened(&self, epoch: SessionEpoch, now: Tick) -> Result<Arc<Beat>, Disclaimed> {
        let mut clients = self.clients.lock();
        let entry = clients.entry(self.client);
        if epoch <= entry.disclaimed {
            return Err(Disclaimed);
        }
        let beat = Arc::new(Beat::default());
        // The owner has just noted that it is there.
        beat.touch(now);
        beat.take();
        entry.doubt = None;
        if entry.ended.as_ref().is_some_and(|end| end.epoch < epoch) {
            entry.ended = None;
        }
        if clients.epoch(self.client) < Some(epoch) {
            let open = (epoch, Arc::clone(&beat));
            clients.open.insert(self.client.clone(), open);
        }
        Ok(beat)
    }

    /// The connect is given up, and may be recorded. False: too many are, so this one is not remembered.
    pub(crate) fn doubt(&self, now: Instant) -> bool {
        let mut clients = self.clients.lock();
        let has_room = clients.others.len() < DOUBTS_MAX
            || clients
                .others
                .values()
                .filter(|entry| entry.doubt.is_some())
                .count()
                < DOUBTS_MAX;
        if has_room {
            clients.entry(self.client).doubt = Some(Doubt {
                since: now,
                is_told: false,
            });
        }
        has_room
    }
}

impl Doubt {
    /// Whether nothing of the connect can be on its way any more.
    fn is_sure(&self, now: Instant, sure_after: Duration) -> bool {
        now.duration_since(self.since) >= sure_after
    }
}

impl Drop for Opening<'_> {
    fn drop(&mut self) {
        self.clients.lock().change(self.client, |entry| {
            entry.opening = entry.opening.saturating_sub(1);
            if entry.opening == 0 {
                entry.disclaimed = SessionEpoch::default();
            }
        });
    }
}
