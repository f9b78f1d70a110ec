//! Messages that wait for the owner of a shard, or for a node that cannot be reached.
//!
//! A shard whose owner is gone, or is not ready yet, has a new one within seconds. Until then a message for one of its
//! durable sessions waits here, and later ones wait behind it; then all go, in the order they came.
//!
//! A node that stood still for some seconds, or was cut off, still has its connections. What their clients should have had
//! meanwhile waits here, too, though no publisher waits for it. If it becomes too much or takes too long, the node is given
//! up: it learns so when it speaks again ([`super::advertise`]), and has those clients begin anew.

use std::{
    sync::{Arc, Weak},
    time::Duration,
};

use tokio::time::{self, Instant};
use umbel_actors::ports::BoxFuture;
use umbel_core::ids::{NodeId, ShardId};
use umbel_storage::{Boot, PeerError, Reach};

use super::{
    forward::{Part, WITHIN},
    lanes::{Answered, Awaited, Letter, Pieces},
};
use crate::broker::{
    metrics::{self, Drop},
    peers::{
        Ask, Reply,
        routes::{self as words, Delivered, Own},
    },
    routing::Routing,
    ticket::{Outcome, Pending},
};

/// Before an owner is asked again, if no other is heard of.
const AGAIN_AFTER: Duration = Duration::from_millis(50);

/// Messages sent at once when there is somebody again.
const AT_ONCE: usize = 256;

/// Between two portions for a node that is back.
const NODE_PAUSE: Duration = Duration::from_millis(20);

impl Routing {
    /// A message for a shard waits until an owner takes it, or for as long as it may.
    pub(super) fn wait_for_owner(
        &self,
        shard: ShardId,
        pieces: Pieces,
        letter: &Letter,
    ) -> Pending {
        let awaited = Awaited::Owner(shard);
        let (pending, is_first) = self.routes.lanes.add(awaited, pieces, letter);
        if is_first {
            tokio::spawn(serve(Weak::clone(&self.this), awaited));
        }
        pending
    }

    /// A message waits until a node can be reached that may still have the connections of those who want it. Nobody else
    /// waits for that.
    pub(super) fn wait_for_node(&self, node: NodeId, pieces: Pieces, letter: &Letter) -> Outcome {
        let life = self.routes.table.read().boot_of(node);
        let Some(boot) = life.filter(|_| !pieces.is_none()) else {
            metrics::dropped(Drop::NodeUnreachable, 1);
            return Outcome::NoMatch;
        };
        let awaited = Awaited::Node(node, boot);
        let (pending, is_first) = self.routes.lanes.add(awaited, pieces, letter);
        if pending.known().is_some() {
            metrics::dropped(Drop::NodeUnreachable, 1);
            self.give_node_up(node, boot);
            return Outcome::NoMatch;
        }
        if is_first {
            tokio::spawn(serve(Weak::clone(&self.this), awaited));
        }
        Outcome::Done
    }

    /// A node missed more than is kept. Forgetting what it told lets it know.
    fn give_node_up(&self, node: NodeId, boot: Boot) {
        self.routes.table.write().forget(node, boot);
        let lost = self.routes.lanes.give_up(Awaited::Node(node, boot));
        metrics::dropped(Drop::NodeUnreachable, lost);
        tracing::warn!(
            %node,
            messages = lost,
            "a node was unreachable for too long: its clients without a persistent session missed messages; if the node is \
             still running, it will disconnect them"
        );
    }

    /// Hands a message to whoever is there now.
    fn hand_on(
        self: &Arc<Self>,
        awaited: Awaited,
        letter: &Letter,
        pieces: Pieces,
    ) -> BoxFuture<'static, Result<Reply, PeerError>> {
        match awaited {
            Awaited::Owner(shard) => self.hand_to_owner(shard, letter, pieces),
            Awaited::Node(node, boot) if self.may_still_live(node, boot) => {
                let part = Part {
                    clean: pieces.sessions,
                    own: if pieces.own { Own::Here } else { Own::None },
                    ..Part::default()
                };
                let ask = Ask::Routes(words::Ask::Deliver(letter.deliver(&part)));
                self.common.peers.ask(node, ask, WITHIN)
            },
            Awaited::Node(..) => {
                let nobody = Delivered::Done { matched: false };
                Box::pin(std::future::ready(Ok(Reply::Routes(
                    words::Reply::Delivered {
                        others: nobody,
                        own: nobody,
                        shards: Vec::new(),
                    },
                ))))
            },
        }
    }

    /// Whether a node's process may still be the one that it was.
    fn may_still_live(&self, node: NodeId, boot: Boot) -> bool {
        let peers = self.common.nodes.peers();
        let mut there = peers.iter().filter(|peer| peer.node == node);
        there.any(|peer| peer.boot.is_none_or(|now| now <= boot))
    }

    fn hand_to_owner(
        self: &Arc<Self>,
        shard: ShardId,
        letter: &Letter,
        pieces: Pieces,
    ) -> BoxFuture<'static, Result<Reply, PeerError>> {
        let deliver = letter.deliver(&Part {
            clean: false,
            shards: pieces.sessions.then_some(shard).into_iter().collect(),
            own: if pieces.own {
                Own::Everywhere
            } else {
                Own::None
            },
        });
        match self.common.nodes.owner(shard) {
            Some(owner) if owner.node == self.routes.me => {
                let delivered = self.deliver_for(self.routes.me, &deliver);
                let me = self.routes.me;
                Box::pin(async move {
                    let delivered = delivered.await;
                    delivered
                        .map(Reply::Routes)
                        .map_err(|why| PeerError::Refused { node: me, why })
                })
            },
            Some(owner) => {
                let ask = Ask::Routes(words::Ask::Deliver(deliver));
                self.common.peers.ask(owner.node, ask, WITHIN)
            },
            None => Box::pin(std::future::ready(Err(PeerError::NotConnected(
                self.routes.me,
            )))),
        }
    }

    /// How many are worth trying now.
    fn at_once(&self, awaited: Awaited) -> usize {
        let Awaited::Node(node, _) = awaited else {
            return AT_ONCE;
        };
        let peers = self.common.nodes.peers();
        let is_away =
            |peer: &umbel_storage::Peer| peer.node == node && peer.reach != Reach::Connected;
        if peers.iter().any(is_away) {
            1
        } else {
            AT_ONCE
        }
    }
}

/// Sees to the messages for one shard or node until none waits.
async fn serve(routing: Weak<Routing>, awaited: Awaited) {
    loop {
        let (mut changes, sent) = {
            let Some(routing) = routing.upgrade() else {
                return;
            };
            if let Awaited::Node(node, boot) = awaited
                && routing.routes.lanes.is_overdue(awaited, Instant::now())
            {
                return routing.give_node_up(node, boot);
            }
            let changes = routing.common.nodes.changes();
            let at_once = routing.at_once(awaited);
            let first = routing.routes.lanes.first(awaited, at_once);
            let sent: Vec<_> = first
                .iter()
                .map(|(letter, pieces)| {
                    let answer = routing.hand_on(awaited, letter, *pieces);
                    (letter.id.count, *pieces, answer)
                })
                .collect();
            (changes, sent)
        };
        let mut outcomes = Vec::with_capacity(sent.len());
        for (count, pieces, answer) in sent {
            outcomes.push(Answered {
                count,
                pieces,
                outcome: outcome_of(answer.await),
            });
        }
        let is_stuck = outcomes
            .iter()
            .any(|answer| answer.outcome == Outcome::Unavailable);
        {
            let Some(routing) = routing.upgrade() else {
                return;
            };
            let lanes = &routing.routes.lanes;
            if !lanes.settle(awaited, &outcomes, Instant::now()) {
                return;
            }
        }
        if is_stuck {
            drop(time::timeout(AGAIN_AFTER, changes.changed()).await);
        } else if matches!(awaited, Awaited::Node(..)) {
            time::sleep(NODE_PAUSE).await;
        }
    }
}

fn outcome_of(answer: Result<Reply, PeerError>) -> Outcome {
    let Ok(Reply::Routes(words::Reply::Delivered { own, shards, .. })) = answer else {
        return Outcome::Unavailable;
    };
    let shards = shards.into_iter().map(|(_, delivered)| delivered);
    let all = shards.chain([own]).map(Outcome::from);
    all.fold(Outcome::NoMatch, Outcome::and)
}
