//! What waits, and in which order: no link and no task.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use parking_lot::Mutex;
use tokio::time::Instant;
use umbel_core::{
    ids::{NodeId, ShardId},
    message::Message,
};
use umbel_storage::Boot;

use super::forward::Part;
use crate::broker::{
    delivery::cost,
    peers::routes::{Deliver, MessageId},
    retry::Patience,
    ticket::{Outcome, Pending, Settler, Ticket},
};

/// How long a message waits for a node that may still have its connections. A client that hears nothing for as long has left
/// by itself, unless its keep-alive is long.
const NODE_WITHIN: Duration = Duration::from_mins(1);

/// Bytes of messages sent at once to a node that is back: its clients read what waited as it comes, or their queues run over.
const NODE_BYTES: usize = 128 * 1024;

/// Most messages, and bytes of messages, that wait for one shard or node. Beyond, publishers are told to try later, or the
/// node is given up.
const MESSAGES_MAX: usize = 10_000;
const BYTES_MAX: usize = 16 * 1024 * 1024;

/// Most bytes of messages that wait for anybody: with many shards and no owners, each may not have its fill.
const ALL_BYTES_MAX: usize = 64 * 1024 * 1024;

/// A message with its name.
#[derive(Clone, Debug)]
pub(in crate::broker) struct Letter {
    pub(in crate::broker) id: MessageId,
    pub(in crate::broker) message: Arc<Message>,
    pub(in crate::broker) patience: Patience,
    /// The node that keeps a copy until the client has acknowledged it, if one does.
    pub(in crate::broker) lender: Option<NodeId>,
}

/// Who is waited for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Awaited {
    /// The next owner of a shard.
    Owner(ShardId),
    /// A node in this life: the sessions that end with their connections are gone in the next.
    Node(NodeId, Boot),
}

/// What of a shard or node a message is for.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Pieces {
    /// The durable sessions of a shard; of a node those that end with their connections.
    pub(super) sessions: bool,
    /// The device the topic belongs to.
    pub(super) own: bool,
}

impl Pieces {
    pub(super) const SESSIONS: Self = Self {
        sessions: true,
        own: false,
    };
    pub(super) const OWN: Self = Self {
        sessions: false,
        own: true,
    };

    pub(super) const fn is_none(self) -> bool {
        !(self.sessions || self.own)
    }

    const fn without(self, other: Self) -> Self {
        Self {
            sessions: self.sessions && !other.sessions,
            own: self.own && !other.own,
        }
    }
}

impl std::ops::BitOrAssign for Pieces {
    fn bitor_assign(&mut self, other: Self) {
        self.sessions |= other.sessions;
        self.own |= other.own;
    }
}

impl Letter {
    pub(super) fn deliver(&self, part: &Part) -> Deliver {
        Deliver {
            id: self.id,
            message: Arc::clone(&self.message),
            clean: part.clean,
            shards: part.shards.clone(),
            own: part.own,
            is_patient: self.patience == Patience::WhileBusy,
        }
    }
}

#[derive(Debug)]
struct Waiting {
    letter: Letter,
    pieces: Pieces,
    until: Instant,
    /// Who waits, and for what.
    settlers: Vec<(Pieces, Settler)>,
}

/// What was handed to an owner, and what became of it.
#[derive(Clone, Copy, Debug)]
pub(super) struct Answered {
    pub(super) count: u64,
    pub(super) pieces: Pieces,
    pub(super) outcome: Outcome,
}

#[derive(Debug, Default)]
struct Lane {
    /// By the counts of their names: in the order in which they came.
    waiting: BTreeMap<u64, Waiting>,
    bytes: usize,
}

#[derive(Debug, Default)]
struct All {
    lanes: BTreeMap<Awaited, Lane>,
    bytes: usize,
}

/// See the module.
#[derive(Debug, Default)]
pub(super) struct Lanes(Mutex<All>);

impl Lanes {
    /// Whether messages for a shard wait.
    pub(super) fn holds(&self, shard: ShardId) -> bool {
        self.0.lock().lanes.contains_key(&Awaited::Owner(shard))
    }

    /// Whether messages for a node wait.
    pub(super) fn holds_for(&self, node: NodeId) -> bool {
        let all = self.0.lock();
        let lives = Awaited::Node(node, Boot(0))..=Awaited::Node(node, Boot(u64::MAX));
        all.lanes.range(lives).next().is_some()
    }

    /// Whether one has waited for as long as it may.
    pub(super) fn is_overdue(&self, awaited: Awaited, now: Instant) -> bool {
        let all = self.0.lock();
        let waiting = all.lanes.get(&awaited);
        let first = waiting.and_then(|lane| lane.waiting.values().next());
        first.is_some_and(|first| first.until <= now)
    }

    /// Gives up what waits; says how much it was.
    pub(super) fn give_up(&self, awaited: Awaited) -> usize {
        let mut all = self.0.lock();
        let Some(lane) = all.lanes.remove(&awaited) else {
            return 0;
        };
        all.bytes -= lane.bytes;
        lane.waiting.len()
    }

    /// How many wait.
    pub(super) fn len(&self) -> usize {
        let all = self.0.lock();
        all.lanes.values().map(|lane| lane.waiting.len()).sum()
    }

    /// Adds a message; true if it is the first, and somebody has to see to it.
    pub(super) fn add(&self, awaited: Awaited, pieces: Pieces, letter: &Letter) -> (Pending, bool) {
        let mut all = self.0.lock();
        let All {
            lanes,
            bytes: total,
        } = &mut *all;
        let bytes = cost(&letter.message);
        let is_full =
            |lane: &Lane| lane.waiting.len() >= MESSAGES_MAX || lane.bytes + bytes > BYTES_MAX;
        let known = lanes.get(&awaited);
        let is_first = known.is_none();
        if known.is_some_and(is_full) || *total + bytes > ALL_BYTES_MAX {
            return (Pending::Ready(Outcome::Unavailable), false);
        }
        let within = match awaited {
            Awaited::Owner(_) => letter.patience.waits_for_owner(),
            Awaited::Node(..) => NODE_WITHIN,
        };
        let lane = lanes.entry(awaited).or_default();
        let waiting = lane.waiting.entry(letter.id.count).or_insert_with(|| {
            lane.bytes += bytes;
            *total += bytes;
            Waiting {
                letter: letter.clone(),
                pieces: Pieces::default(),
                until: Instant::now() + within,
                settlers: Vec::new(),
            }
        });
        waiting.pieces |= pieces;
        let (settler, ticket) = Ticket::pair();
        waiting.settlers.push((pieces, settler));
        (Pending::Waiting(ticket), is_first)
    }

    /// The first that wait.
    pub(super) fn first(&self, awaited: Awaited, at_once: usize) -> Vec<(Letter, Pieces)> {
        let all = self.0.lock();
        let waiting = all.lanes.get(&awaited).into_iter();
        let waiting = waiting.flat_map(|lane| lane.waiting.values());
        let mut bytes = match awaited {
            Awaited::Owner(_) => usize::MAX,
            Awaited::Node(..) => NODE_BYTES,
        };
        let fits = |waiting: &&Waiting| {
            let is_within = bytes > 0;
            bytes = bytes.saturating_sub(cost(&waiting.letter.message));
            is_within
        };
        waiting
            .take(at_once)
            .take_while(fits)
            .map(|waiting| (waiting.letter.clone(), waiting.pieces))
            .collect()
    }

    /// What became of some of them; those that are not done wait on if there is time, and so does what was added to one
    /// while the rest of it was on its way. False when nobody waits.
    pub(super) fn settle(&self, awaited: Awaited, answers: &[Answered], now: Instant) -> bool {
        let mut done = Vec::new();
        let mut all = self.0.lock();
        let All {
            lanes,
            bytes: total,
        } = &mut *all;
        let Some(lane) = lanes.get_mut(&awaited) else {
            return false;
        };
        for answer in answers {
            let Some(waiting) = lane.waiting.get_mut(&answer.count) else {
                continue;
            };
            let goes_on = waiting.until > now || matches!(awaited, Awaited::Node(..));
            if answer.outcome == Outcome::Unavailable && goes_on {
                continue;
            }
            waiting.pieces = waiting.pieces.without(answer.pieces);
            let is_open =
                |(pieces, _): &mut (Pieces, Settler)| pieces.without(answer.pieces).is_none();
            let settled = waiting.settlers.extract_if(.., is_open);
            done.extend(settled.map(|(_, settler)| (settler, answer.outcome)));
            if waiting.pieces.is_none() {
                let bytes = cost(&waiting.letter.message);
                lane.bytes -= bytes;
                *total -= bytes;
                lane.waiting.remove(&answer.count);
            }
        }
        let goes_on = !lane.waiting.is_empty();
        if !goes_on {
            lanes.remove(&awaited);
        }
        drop(all);
        for (settler, outcome) in done {
            settler.settle(outcome);
        }
        goes_on
    }
}

#[cfg(test)]
mod tests;
