//! A command's way to the leader, and what the leader does with it.

use std::{sync::Arc, time::Duration};

use rand::Rng;
use tokio::time::Instant;
use umbel_core::{
    cluster::{Command, Outcome, Request, RequestId, decide},
    ids::{NodeId, ShardId},
};
use umbel_storage::{PeerError, nodes::Reach};

use super::{
    messages::{Answer, Ask},
    rows,
    service::{Inner, MetaError},
};

/// How long a command is tried: longer than an election with a node that died.
const PATIENCE: Duration = Duration::from_secs(5);
/// How long one node may take for its answer.
const ANSWER_WITHIN: Duration = Duration::from_secs(2);
/// Before the next node is asked.
const PAUSE: Duration = Duration::from_millis(50);

/// What one attempt came to.
enum Attempt {
    /// By whoever leads.
    Answered(Answer),
    /// Nothing was changed; this one may lead.
    Elsewhere(Option<NodeId>),
    /// Maybe something was changed; asking again under the same name is safe.
    Unknown,
}

/// A command with a name of its own.
pub(super) fn named(command: Command) -> Request {
    let id = RequestId(rand::rng().random());
    Request { id, command }
}

impl Inner {
    /// Has a command decided by whoever leads.
    pub(super) async fn submit(self: &Arc<Self>, command: Command) -> Result<Outcome, MetaError> {
        self.submit_named(named(command)).await
    }

    /// The same for one that has its name.
    pub(super) async fn submit_named(
        self: &Arc<Self>,
        request: Request,
    ) -> Result<Outcome, MetaError> {
        let ask = Ask::Command(request);
        let Answer::Decided(decided) = self.ask_leader(&ask).await? else {
            // An answer to another question.
            return Err(MetaError::Unknown);
        };
        decided.map_err(MetaError::Rejected)
    }

    /// Asks whoever leads, again and again for a few seconds. What is asked has to bear being asked twice.
    pub(super) async fn ask_leader(self: &Arc<Self>, ask: &Ask) -> Result<Answer, MetaError> {
        let until = Instant::now() + PATIENCE;
        let mut hint = None;
        let mut unknown = false;
        for turn in 0.. {
            let Some(target) = self.whom_to_ask(hint.take(), turn) else {
                tokio::time::sleep(PAUSE).await;
                if Instant::now() >= until {
                    break;
                }
                continue;
            };
            match self.attempt(target, ask).await {
                Attempt::Answered(Answer::Failed(why)) => return Err(MetaError::Failed(why)),
                Attempt::Answered(answer) => return Ok(answer),
                Attempt::Elsewhere(leader) => hint = leader.filter(|leader| *leader != target),
                Attempt::Unknown => unknown = true,
            }
            if Instant::now() >= until {
                break;
            }
            tokio::time::sleep(PAUSE).await;
        }
        Err(if unknown {
            MetaError::Unknown
        } else {
            MetaError::NoQuorum
        })
    }

    /// This node if it leads, then whoever is said to lead, then everybody in turn.
    fn whom_to_ask(&self, hint: Option<NodeId>, turn: usize) -> Option<NodeId> {
        if self.leads() {
            return Some(self.me);
        }
        let known = || {
            let owner = self.nodes.owner(ShardId::META).map(|owner| owner.node);
            owner.or_else(|| self.groups.leader(ShardId::META))
        };
        // What is known may be old: every other turn somebody else is asked.
        let known = if turn.is_multiple_of(2) {
            known()
        } else {
            None
        };
        let peers = self.transport.peers().borrow().clone();
        let up: Vec<NodeId> = peers
            .iter()
            .filter(|peer| peer.reach == Reach::Connected)
            .map(|peer| peer.node)
            .collect();
        hint.or(known)
            .filter(|node| up.contains(node))
            .or_else(|| up.get(turn / 2 % up.len().max(1)).copied())
    }

    async fn attempt(self: &Arc<Self>, target: NodeId, ask: &Ask) -> Attempt {
        let answer = if target == self.me {
            self.decide(ask).await
        } else {
            match self.ask(target, ask, ANSWER_WITHIN).await {
                Ok(answer) => answer,
                Err(PeerError::Unknown(_)) => return Attempt::Unknown,
                Err(error) => {
                    tracing::debug!(%error, "command rejected");
                    return Attempt::Elsewhere(None);
                },
            }
        };
        match answer {
            Answer::Decided(_)
            | Answer::Catalog(_)
            | Answer::CatalogRevision(_)
            | Answer::Done
            | Answer::Revoked(_)
            | Answer::Failed(_) => Attempt::Answered(answer),
            Answer::NotLeader(leader) => Attempt::Elsewhere(leader),
            Answer::Unknown | Answer::Observed(_) => Attempt::Unknown,
        }
    }

    /// Decides what only the leader can, if this node leads.
    async fn decide(self: &Arc<Self>, ask: &Ask) -> Answer {
        match ask {
            Ask::Command(request) => self.command(request).await,
            Ask::Catalog(_) | Ask::CatalogRevision | Ask::Uses(_) | Ask::Seal => {
                self.catalog.answer(ask).await
            },
            Ask::Revoke(orders) => self.revocations.decide(orders.clone()).await,
            Ask::Observe | Ask::Order { .. } => Answer::Failed("no decision".to_owned()),
        }
    }

    /// Decides a command, if this node leads.
    pub(super) async fn command(self: &Arc<Self>, request: &Request) -> Answer {
        let decided = self.command_in_turn(request).await;
        decided.unwrap_or_else(|refused| refused)
    }

    async fn command_in_turn(self: &Arc<Self>, request: &Request) -> Result<Answer, Answer> {
        let mut turn = self.desk.turn(self.groups.as_ref()).await?;
        let failed = |error: rows::RowError| Answer::Failed(error.to_string());
        let map = rows::read(self.groups.as_ref()).map_err(failed)?;
        let decision = match decide(&map, request, (self.config.clock)()) {
            Ok(decision) => decision,
            Err(rejected) => return Ok(turn.still(Answer::Decided(Err(rejected)))),
        };
        if decision.rows.is_empty() {
            return Ok(turn.still(Answer::Decided(Ok(decision.outcome))));
        }
        if let Command::Remove { node, .. } = request.command
            && let Some(refused) = self.needed(&map, &decision, node).await
        {
            return Ok(turn.still(refused));
        }
        let writes: Result<Vec<_>, _> = decision.rows.iter().map(rows::write).collect();
        let writes = writes.map_err(failed)?;
        turn.propose(writes).await?;
        self.refresh();
        Ok(Answer::Decided(Ok(decision.outcome)))
    }
}
