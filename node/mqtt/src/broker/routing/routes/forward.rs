//! A message on its way to sessions of other nodes.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use umbel_core::{
    ids::{ClientId, NodeId, ShardId},
    message::{Message, Qos},
    topic::{Filter, device_scope},
};

use super::{
    Homes,
    lanes::{Letter, Pieces},
    settle::{Flight, Kept},
    table::Found,
};
use crate::broker::{
    metrics::{self, Drop, Forwarded},
    peers::{
        Ask, Tell,
        routes::{self as words, Dest, Own},
    },
    retry::Patience,
    routing::{
        Routing,
        router::{Choice, Receiver, Scope, Shards},
    },
    ticket::{Outcome, Pending, start},
};

/// How long a node may take to commit a message. Longer than a patient one waits for a busy shard.
pub(in crate::broker) const WITHIN: Duration = Duration::from_secs(3);

/// What one node is to deliver to.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Part {
    pub(super) clean: bool,
    pub(super) shards: Vec<ShardId>,
    pub(super) own: Own,
}

impl Part {
    /// What the node has in its memory alone.
    pub(super) fn volatile(&self) -> Pieces {
        Pieces {
            sessions: self.clean,
            own: self.own == Own::Here,
        }
    }
}

/// Where a message goes.
#[derive(Debug, Default)]
struct Plan {
    parts: BTreeMap<NodeId, Part>,
    /// What has to wait for an owner.
    held_up: BTreeMap<ShardId, Pieces>,
    /// Shards of which the durable sessions are reached in another way than by the router of this node.
    elsewhere: Vec<ShardId>,
    own_clean: bool,
    own_durable: bool,
}

impl Plan {
    fn part(&mut self, node: NodeId) -> &mut Part {
        self.parts.entry(node).or_default()
    }

    fn hold_up(&mut self, shard: ShardId, pieces: Pieces) {
        *self.held_up.entry(shard).or_default() |= pieces;
    }
}

impl Routing {
    /// As [`Routing::route`], in a cluster; `retained` is what became of the message as a retained one.
    pub(in crate::broker) fn route_far(
        self: &Arc<Self>,
        message: Message,
        patience: Patience,
        retained: Pending,
    ) -> Pending {
        let mut found = Found::default();
        let losses = {
            let table = self.routes.table.read();
            table.find(&message.topic, &mut found);
            table.losses()
        };
        // after the table was read: what has come here since then is in the one or the other, and may be in both
        let homes = self.routes.homes();
        let mut plan = self.plan(&homes, &message, &found);
        let elsewhere = std::mem::take(&mut plan.elsewhere);
        let scope = Scope {
            clean: true,
            durable: Shards::Of(&homes, Choice::AllBut(&elsewhere)),
            own_clean: plan.own_clean,
            own_durable: plan.own_durable,
        };
        let mut shared = Vec::new();
        let publisher = message.publisher.as_ref();
        let receivers = self
            .router
            .receivers(&message.topic, publisher, &scope, |group| {
                shared.push(group.clone());
            });
        let seen = Seen {
            losses,
            dests: &found.dests,
        };
        for candidate in found.shared {
            add_shared(candidate.filter, &mut shared);
        }
        self.follow_lost(&message.topic, &seen, (&mut plan, &mut shared));
        let is_for_nobody = plan.parts.is_empty() && plan.held_up.is_empty() && shared.is_empty();
        if is_for_nobody && receivers.is_empty() {
            return match retained {
                Pending::Ready(Outcome::Done) => Pending::Ready(Outcome::NoMatch),
                other @ (Pending::Ready(_) | Pending::Waiting(_)) => other,
            };
        }
        let letter = Letter {
            id: self.routes.name(),
            message: Arc::new(message),
            patience,
            lender: None,
        };
        let is_matched = !receivers.is_empty();
        let own = own_home(&letter.message, &receivers);
        let mut batch = self.batch(patience);
        for receiver in receivers {
            self.give(&letter.message, receiver, &mut batch);
        }
        // a home that went before this message had its place in it took nothing
        let topic = &letter.message.topic;
        self.follow_lost(topic, &seen, (&mut plan, &mut shared));
        let rows = batch.commit_each();
        // what is sent elsewhere says itself whether anybody was there, but is not waited for by what is known already
        let otherwise = if is_matched {
            Outcome::Done
        } else {
            Outcome::NoMatch
        };
        let unheard = self.share_unheard(&letter, &shared, otherwise);
        let shared = self.share(&letter.message, shared, patience, otherwise);
        let shared = shared.and(unheard);
        self.send(letter, plan, Kept { rows, own }, is_matched)
            .and(shared)
            .and(retained)
    }

    /// Finds the nodes for everybody who wants a message.
    fn plan(&self, homes: &Homes, message: &Message, found: &Found) -> Plan {
        let mut plan = Plan::default();
        for dest in &found.dests {
            let shard = match dest {
                Dest::Node(node) => {
                    plan.part(*node).clean = true;
                    continue;
                },
                Dest::Shard(shard) => *shard,
            };
            match self.place(homes, shard, message.qos) {
                Place::Here => continue, // the local router has them
                Place::At(node) => plan.part(node).shards.push(shard),
                Place::Nowhere => plan.hold_up(shard, Pieces::SESSIONS),
            }
            plan.elsewhere.push(shard);
        }
        if let Some(device) = device_scope(&message.topic) {
            let client = ClientId::from(device);
            if message.publisher.as_ref() == Some(&client) && self.is_clean_here(&client) {
                // a device about itself, most of what there is: all it has of a session is on this node
                plan.own_clean = true;
                return plan;
            }
            let shard = self.common.shard_of(&client);
            match self.place(homes, shard, message.qos) {
                Place::Here => {
                    plan.own_durable = true;
                    match self.gateway_of(&client) {
                        Some(node) if node == self.routes.me => plan.own_clean = true,
                        Some(node) => plan.part(node).own = Own::Here,
                        None => {},
                    }
                },
                Place::At(node) => plan.part(node).own = Own::Everywhere,
                Place::Nowhere => plan.hold_up(shard, Pieces::OWN),
            }
        }
        plan
    }

    /// Shards that went to another node since it was looked who wants a message: neither the table of then nor the router
    /// of now need have their sessions, and a home that is not here any more takes nothing. The message follows them.
    fn follow_lost(
        &self,
        topic: &str,
        seen: &Seen<'_>,
        (plan, shared): (&mut Plan, &mut Vec<Filter>),
    ) {
        let mut found = Found::default();
        {
            let table = self.routes.table.read();
            if table.losses() == seen.losses {
                return;
            }
            table.find(topic, &mut found);
        }
        for dest in &found.dests {
            match dest {
                Dest::Shard(gone) if !seen.dests.contains(dest) => {
                    plan.hold_up(*gone, Pieces::SESSIONS);
                },
                Dest::Shard(_) | Dest::Node(_) => {},
            }
        }
        for candidate in found.shared {
            add_shared(candidate.filter, shared);
        }
        let own = device_scope(topic).filter(|_| plan.own_durable);
        let own = own.map(|device| self.common.shard_of(&ClientId::from(device)));
        if let Some(gone) = own.filter(|shard| !self.routes.is_home(*shard)) {
            plan.hold_up(gone, Pieces::OWN);
        }
    }

    fn place(&self, homes: &Homes, shard: ShardId, qos: Qos) -> Place {
        if qos > Qos::AtMostOnce && self.routes.lanes.holds(shard) {
            return Place::Nowhere; // not before those that wait already
        }
        match self.common.nodes.owner(shard) {
            Some(owner) if owner.node != self.routes.me => Place::At(owner.node),
            Some(_) if self.is_served(homes, shard) => Place::Here,
            Some(_) | None => Place::Nowhere,
        }
    }

    fn is_clean_here(&self, client: &ClientId) -> bool {
        let session = self.connected.get(client);
        session.is_some_and(|session| !session.is_window() && session.is_connected())
    }

    pub(super) fn gateway_of(&self, client: &ClientId) -> Option<NodeId> {
        self.common
            .fleet()
            .and_then(|fleet| fleet.gateway_of(client))
    }

    /// Hands the parts to their nodes. Everything takes its place before this returns.
    fn send(
        self: &Arc<Self>,
        letter: Letter,
        mut plan: Plan,
        kept: Kept,
        is_matched: bool,
    ) -> Pending {
        if letter.message.qos == Qos::AtMostOnce {
            for (node, part) in plan.parts {
                let tell = Tell::Routes(words::Tell::Deliver(letter.deliver(&part)));
                if self.common.peers.tell(node, tell).is_err() {
                    metrics::dropped(Drop::NodeUnreachable, 1);
                } else {
                    metrics::forwarded(Forwarded::Untold);
                }
            }
            metrics::dropped(Drop::NodeUnreachable, plan.held_up.len());
            return Pending::Ready(Outcome::Done);
        }
        let mut known = Pending::Ready(if is_matched {
            Outcome::Done
        } else {
            Outcome::NoMatch
        });
        for (shard, pieces) in plan.held_up {
            known = known.and(self.wait_for_owner(shard, pieces, &letter));
        }
        let Kept { mut rows, own } = kept;
        rows.retain(
            |(_, pending)| !matches!(pending, Pending::Ready(outcome) if outcome.is_done()),
        );
        let kept = Kept { rows, own };
        for (node, part) in &mut plan.parts {
            let volatile = part.volatile();
            if !volatile.is_none() && self.routes.lanes.holds_for(*node) {
                // not before those that wait already
                known = known.and(Pending::Ready(self.wait_for_node(*node, volatile, &letter)));
                part.clean = false;
                part.own = if volatile.own { Own::None } else { part.own };
            }
        }
        let flights: Vec<_> = plan
            .parts
            .into_iter()
            .filter(|(_, part)| *part != Part::default())
            .map(|(node, part)| {
                let ask = Ask::Routes(words::Ask::Deliver(letter.deliver(&part)));
                let answer = self.common.peers.ask(node, ask, WITHIN);
                Flight { node, part, answer }
            })
            .collect();
        if flights.is_empty() && kept.rows.is_empty() {
            return known;
        }
        let routing = Arc::clone(self);
        known.and(start(Box::pin(async move {
            routing.settle_parts(&letter, kept, flights).await
        })))
    }

    /// A message of a device's topic to the node it is connected to.
    pub(super) fn pass_on(
        self: &Arc<Self>,
        node: NodeId,
        message: &Arc<Message>,
        patience: Patience,
    ) -> Pending {
        let letter = Letter {
            id: self.routes.name(),
            message: Arc::clone(message),
            patience,
            lender: None,
        };
        let part = Part {
            own: Own::Here,
            ..Part::default()
        };
        let plan = Plan {
            parts: BTreeMap::from([(node, part)]),
            ..Plan::default()
        };
        self.send(letter, plan, Kept::default(), false)
    }
}

/// Who takes messages for a shard.
enum Place {
    Here,
    At(NodeId),
    /// Nobody, now.
    Nowhere,
}

/// Who was found when it was first looked.
struct Seen<'a> {
    losses: u64,
    dests: &'a [Dest],
}

fn add_shared(filter: Filter, shared: &mut Vec<Filter>) {
    if !shared.contains(&filter) {
        shared.push(filter);
    }
}

/// The shard of the device a message's topic belongs to, if its durable session is among those who get it here.
fn own_home(message: &Message, receivers: &[Receiver]) -> Option<ShardId> {
    let device = ClientId::from(device_scope(&message.topic)?);
    let own = receivers.iter().map(|receiver| &receiver.mailbox);
    let mut own = own.filter(|mailbox| mailbox.is_home() && *mailbox.client() == device);
    own.next().map(|home| home.shard())
}
