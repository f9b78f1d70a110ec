//! The routing table of remote subscriptions.
//!
//! This is a pure state machine with one entry per filter and destination. A node's entries are
//! removed when it restarts or is [abandoned](RouteTable::forget). A shard's entries stay until its
//! next owner has sent a full snapshot, so messages for durable sessions are still routed or queued
//! while the shard has no owner.
//!
//! A destination without a complete snapshot is *blind*: its filters are unknown, so it gets every
//! message.

use std::collections::BTreeMap;

use umbel_core::{
    ids::{NodeId, ShardId, Term},
    topic::{Filter, Group, Limits, Match, Trie},
};
use umbel_storage::{Boot, Peer, Reachability};

use crate::broker::peers::routes::{Advertisement, Dest, RouteUpdate};

/// Counts snapshots over all destinations.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
struct Generation(u32);

#[derive(Clone, Copy, Debug)]
struct DirectEntry(Generation);

#[derive(Clone, Debug)]
struct Member {
    generation: Generation,
    connected: bool,
    filter: Filter,
}

/// The last received position in a node's stream.
#[derive(Clone, Copy, Debug)]
struct StreamPosition {
    boot: Boot,
    stream: u64,
    sequence: u64,
}

/// The state of one destination.
#[derive(Clone, Copy, Debug)]
struct Source {
    /// The node that advertises it.
    from: NodeId,
    term: Term,
    generation: Generation,
    /// A full snapshot has been received.
    is_complete: bool,
    /// A snapshot is in progress.
    is_open: bool,
    /// The node has too many filters to track, so it receives every message.
    is_coarse: bool,
    entries: usize,
    /// Entries of this generation.
    fresh: usize,
}

/// A matching shared subscription, and a destination with members.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Candidate {
    pub(crate) filter: Filter,
    pub(crate) dest: Dest,
    pub(crate) connected: bool,
}

/// The remote destinations of a message.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct RemoteMatches {
    /// Without duplicates.
    pub(crate) dests: Vec<Dest>,
    /// Unordered.
    pub(crate) shared: Vec<Candidate>,
}

#[derive(Debug)]
pub(in crate::broker) struct RouteTable {
    me: NodeId,
    shards: u16,
    entries_max: usize,
    direct: Trie<Dest, DirectEntry>,
    shared: Trie<Dest, Member>,
    sources: BTreeMap<Dest, Source>,
    heard: BTreeMap<NodeId, StreamPosition>,
    /// Connected nodes.
    connected: Vec<NodeId>,
    /// Nodes that count as dead but may return with their connections. Their shared subscription
    /// members get no messages.
    gone: Vec<NodeId>,
    /// Destinations that get every message.
    blind: Vec<Dest>,
    generation: Generation,
    /// Number of times that a shard left this node.
    losses: u64,
}

/// The result of applying an advertisement.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Applied {
    Yes,
    /// An earlier advertisement is missing.
    Missed,
}

impl RouteTable {
    pub(super) fn new(me: NodeId, shards: u16, entries_max: usize) -> Self {
        let mut table = Self {
            me,
            shards,
            entries_max,
            direct: Trie::new(),
            shared: Trie::new(),
            sources: BTreeMap::new(),
            heard: BTreeMap::new(),
            connected: Vec::new(),
            gone: Vec::new(),
            blind: Vec::new(),
            generation: Generation::default(),
            losses: 0,
        };
        table.update_blind();
        table
    }

    pub(super) const fn len(&self) -> usize {
        self.direct.subscribers() + self.shared.subscribers()
    }

    /// Returns how often a shard left this node. If the value changed during a lookup, repeat the
    /// lookup.
    pub(in crate::broker) const fn losses(&self) -> u64 {
        self.losses
    }

    /// Counts the destinations that get every message.
    pub(super) const fn blind(&self) -> usize {
        self.blind.len()
    }

    /// Finds the remote destinations of a topic. Does not allocate if there are none.
    pub(in crate::broker) fn find(&self, topic: &str, found: &mut RemoteMatches) {
        found.dests.extend_from_slice(&self.blind);
        self.direct.for_each_match(topic, |hit| {
            if let Match::Direct(dest, _) = hit
                && !found.dests.contains(dest)
            {
                found.dests.push(*dest);
            }
        });
        self.shared.for_each_match(topic, |hit| {
            if let Match::Shared(group) = hit {
                let there = group.iter().filter(|(dest, _)| !self.is_gone(dest));
                found.shared.extend(there.map(|(dest, member)| Candidate {
                    filter: member.filter.clone(),
                    dest: *dest,
                    connected: member.connected,
                }));
            }
        });
    }

    /// Returns the destinations of a shared subscription, each with 1 if a member is connected
    /// there.
    pub(in crate::broker) fn members(&self, filter: &Filter) -> impl Iterator<Item = (Dest, u32)> {
        let members = self.shared.group(filter).into_iter().flat_map(Group::iter);
        let there = members.filter(|(dest, _)| !self.is_gone(dest));
        there.map(|(dest, member)| (*dest, u32::from(member.connected)))
    }

    fn is_gone(&self, dest: &Dest) -> bool {
        matches!(dest, Dest::Node(node) if self.gone.contains(node))
    }

    /// Returns a node's last advertised incarnation.
    pub(in crate::broker) fn boot_of(&self, node: NodeId) -> Option<Boot> {
        self.heard.get(&node).map(|heard| heard.boot)
    }

    /// Returns whether every destination has sent a full snapshot.
    pub(in crate::broker) fn is_complete(&self) -> bool {
        self.incomplete().next().is_none()
    }

    /// Returns the destinations that have not sent a full snapshot.
    pub(in crate::broker) fn incomplete(&self) -> impl Iterator<Item = Dest> {
        let blind = self.blind.iter().copied();
        blind.filter(|dest| {
            self.sources
                .get(dest)
                .is_none_or(|source| !source.is_complete)
        })
    }

    /// Returns whether the topic may have a remote subscriber.
    pub(super) fn has_subscribers(&self, topic: &str) -> bool {
        let mut wanted = !self.blind.is_empty();
        self.direct.for_each_match(topic, |_| wanted = true);
        self.shared.for_each_match(topic, |_| wanted = true);
        wanted
    }

    /// Applies the current membership.
    pub(super) fn update_peers(&mut self, peers: &[Peer]) {
        let alive = |node: &NodeId, boot: Boot| {
            let mut there = peers.iter().filter(|peer| peer.node == *node);
            there.any(|peer| peer.boot.is_none_or(|now| now <= boot))
        };
        let dead: Vec<_> = self
            .heard
            .iter()
            .filter(|(node, heard)| !alive(node, heard.boot))
            .map(|(node, _)| *node)
            .collect();
        self.forget_all(&dead);
        let those = |reach: Reachability| {
            let them = peers.iter().filter(move |peer| peer.reach == reach);
            them.map(|peer| peer.node).collect()
        };
        self.connected = those(Reachability::Connected);
        self.gone = those(Reachability::Gone);
        self.update_blind();
    }

    /// Removes the filters of one incarnation of a node. Its next advertisement is rejected as a
    /// gap.
    pub(super) fn forget(&mut self, node: NodeId, boot: Boot) {
        if self.boot_of(node) == Some(boot) {
            self.forget_all(&[node]);
            self.update_blind();
        }
    }

    fn forget_all(&mut self, nodes: &[NodeId]) {
        for node in nodes {
            self.heard.remove(node);
            self.sources.remove(&Dest::Node(*node));
        }
        if !nodes.is_empty() {
            let is_one = |dest: &Dest| matches!(dest, Dest::Node(node) if nodes.contains(node));
            self.direct.retain(|dest, _| !is_one(dest));
            self.shared.retain(|dest, _| !is_one(dest));
        }
    }

    /// Records that this node loaded a shard in `term`, so the local router has its subscriptions.
    pub(super) fn gained(&mut self, shard: ShardId, term: Term) {
        let dest = Dest::Shard(shard);
        // Recovery took so long that a newer owner has already advertised.
        if self
            .sources
            .get(&dest)
            .is_some_and(|known| known.term > term)
        {
            return;
        }
        let source = Source {
            is_complete: true,
            is_open: false,
            ..Source::new(self.me, term, self.next_generation())
        };
        if self
            .sources
            .insert(dest, source)
            .is_some_and(|old| old.entries > 0)
        {
            self.direct.retain(|held, _| *held != dest);
            self.shared.retain(|held, _| *held != dest);
        }
        self.update_blind();
    }

    /// Records that a shard left this node. Its current filters apply until the next owner
    /// advertises.
    pub(super) fn lost<'a>(
        &mut self,
        shard: ShardId,
        wanted: impl IntoIterator<Item = (&'a Filter, bool)>,
    ) {
        let dest = Dest::Shard(shard);
        let source = self.sources.get(&dest);
        if source.is_none_or(|source| source.from != self.me) {
            return;
        }
        self.losses += 1;
        for (filter, connected) in wanted {
            self.put(self.me, dest, filter.as_str(), connected);
        }
        self.update_blind();
    }

    /// Applies an advertisement.
    pub(super) fn apply(&mut self, from: NodeId, said: &Advertisement) -> Applied {
        let now = StreamPosition {
            boot: said.boot,
            stream: said.stream,
            sequence: said.sequence,
        };
        let before = self.heard.get(&from);
        let place = before.map(|heard| (heard.boot, heard.stream, heard.sequence));
        let follows = match place {
            Some((boot, stream, _)) if (boot, stream) > (now.boot, now.stream) => {
                return Applied::Missed; // From an old incarnation or stream.
            },
            Some((boot, stream, sequence)) if (boot, stream) == (now.boot, now.stream) => {
                if now.sequence < sequence {
                    return Applied::Yes;
                }
                now.sequence <= sequence + 1
            },
            Some(_) | None => now.sequence == 0,
        };
        if !follows {
            return Applied::Missed;
        }
        self.heard.insert(from, now);
        let mut is_closed = false;
        for item in &said.items {
            is_closed |= self.apply_update(from, item);
        }
        if is_closed {
            self.sweep();
            self.update_blind();
        }
        Applied::Yes
    }

    /// Applies one update. Returns true if it completes a snapshot.
    fn apply_update(&mut self, from: NodeId, item: &RouteUpdate) -> bool {
        match item {
            RouteUpdate::Open { dest, term } => self.open(from, *dest, *term),
            RouteUpdate::Put {
                dest,
                filter,
                connected,
            } => self.put(from, *dest, filter, *connected),
            RouteUpdate::Remove { dest, filter } => self.remove(from, *dest, filter),
            RouteUpdate::Close { dest, term } => {
                let source = self.sources.get_mut(dest);
                if let Some(source) = source.filter(|source| source.is_of(from, *term)) {
                    source.is_complete = true;
                    source.is_open = false;
                    return true;
                }
            },
        }
        false
    }

    fn open(&mut self, from: NodeId, dest: Dest, term: Term) {
        if matches!(dest, Dest::Node(node) if node != from) {
            return;
        }
        let generation = self.next_generation();
        match self.sources.get_mut(&dest) {
            Some(source) if source.term > term => {}, // Outdated term.
            Some(source) => {
                // The filters of a local shard are in the router, not in this table, so wait for
                // the full snapshot.
                let was_here = source.from == self.me;
                source.is_complete &= !was_here;
                source.from = from;
                source.term = term;
                source.generation = generation;
                source.is_open = true;
                source.is_coarse = false;
                source.fresh = 0;
                if was_here {
                    self.losses += 1;
                    self.update_blind();
                }
            },
            None => {
                self.sources
                    .insert(dest, Source::new(from, term, generation));
            },
        }
    }

    fn put(&mut self, from: NodeId, dest: Dest, filter: &str, connected: bool) {
        let is_full = self.direct.subscribers() >= self.entries_max;
        let Some(source) = self.sources.get_mut(&dest) else {
            return;
        };
        // A later release may allow filters that this one cannot parse, and thus cannot match.
        let filter = Filter::parse(filter, &Limits::default()).ok();
        let filter = filter.filter(|filter| !is_full || filter.group().is_some());
        let Some(filter) = filter else {
            if source.from == from && !source.is_coarse {
                source.is_coarse = true;
                tracing::warn!(
                    ?dest,
                    "too many topic filters: forwarding all messages to this destination"
                );
                self.update_blind();
            }
            return;
        };
        if source.from != from {
            return;
        }
        let generation = source.generation;
        let before = if filter.group().is_some() {
            let member = Member {
                generation,
                connected,
                filter: filter.clone(),
            };
            self.shared
                .insert(&filter, dest, member)
                .map(|old| old.generation)
        } else {
            self.direct
                .insert(&filter, dest, DirectEntry(generation))
                .map(|old| old.0)
        };
        source.entries += usize::from(before.is_none());
        source.fresh += usize::from(before != Some(generation));
    }

    fn remove(&mut self, from: NodeId, dest: Dest, filter: &str) {
        let Some(source) = self.sources.get_mut(&dest).filter(|s| s.from == from) else {
            return;
        };
        let Ok(filter) = Filter::parse(filter, &Limits::default()) else {
            return;
        };
        let removed = if filter.group().is_some() {
            self.shared.remove(&filter, &dest).map(|old| old.generation)
        } else {
            self.direct.remove(&filter, &dest).map(|old| old.0)
        };
        source.entries -= usize::from(removed.is_some());
        source.fresh -= usize::from(removed == Some(source.generation));
    }

    /// Removes entries that the latest snapshot did not repeat.
    fn sweep(&mut self) {
        let is_stale = |source: &Source| !source.is_open && source.entries > source.fresh;
        if !self.sources.values().any(is_stale) {
            return;
        }
        let sources = &self.sources;
        let keeps = |dest: &Dest, generation: Generation| {
            sources
                .get(dest)
                .is_some_and(|source| source.is_open || generation >= source.generation)
        };
        self.direct.retain(|dest, wanted| keeps(dest, wanted.0));
        self.shared
            .retain(|dest, member| keeps(dest, member.generation));
        for source in self.sources.values_mut() {
            if !source.is_open {
                source.entries = source.fresh;
            }
        }
    }

    /// Recomputes the blind destinations.
    fn update_blind(&mut self) {
        let is_seen = |dest: &Dest| {
            let source = self.sources.get(dest);
            source.is_some_and(|source| source.is_complete && !source.is_coarse)
        };
        let shards = (0..self.shards).map(|shard| Dest::Shard(ShardId(shard)));
        let nodes = self.connected.iter().map(|node| Dest::Node(*node));
        self.blind = shards.chain(nodes).filter(|dest| !is_seen(dest)).collect();
    }

    const fn next_generation(&mut self) -> Generation {
        self.generation.0 += 1;
        self.generation
    }
}

impl Source {
    const fn new(from: NodeId, term: Term, generation: Generation) -> Self {
        Self {
            from,
            term,
            generation,
            is_complete: false,
            is_open: true,
            is_coarse: false,
            entries: 0,
            fresh: 0,
        }
    }

    fn is_of(&self, from: NodeId, term: Term) -> bool {
        self.from == from && self.term == term
    }
}
