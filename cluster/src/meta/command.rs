//! Forwards commands to the meta leader and executes them there.

use std::{sync::Arc, time::Duration};

use rand::Rng;
use tokio::time::Instant;
use umbel_core::{
    cluster::{Command, Outcome, Request, RequestId, decide},
    ids::{NodeId, ShardId},
};
use umbel_storage::{PeerError, nodes::Reachability};

use super::{
    messages::{MetaRequest, MetaResponse},
    rows,
    service::{Inner, MetaError},
};

/// Total retry time for a command. Longer than an election after a node failure.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(5);
/// Timeout of one attempt.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(2);
/// Delay between attempts.
const RETRY_DELAY: Duration = Duration::from_millis(50);

/// The result of one attempt.
enum Attempt {
    /// The leader responded.
    Answered(MetaResponse),
    /// Nothing was changed. Carries a leader hint.
    Redirect(Option<NodeId>),
    /// The command may have been applied. A retry with the same request ID is safe.
    Unknown,
}

/// Assigns a random request ID to a command.
pub(super) fn with_request_id(command: Command) -> Request {
    let id = RequestId(rand::rng().random());
    Request { id, command }
}

impl Inner {
    /// Submits a command to the meta leader.
    pub(super) async fn submit(self: &Arc<Self>, command: Command) -> Result<Outcome, MetaError> {
        self.submit_request(with_request_id(command)).await
    }

    /// Submits a command that already has a request ID.
    pub(super) async fn submit_request(
        self: &Arc<Self>,
        request: Request,
    ) -> Result<Outcome, MetaError> {
        let ask = MetaRequest::Command(request);
        let MetaResponse::Decided(decided) = self.call_leader(&ask).await? else {
            // Unexpected response type.
            return Err(MetaError::Unknown);
        };
        decided.map_err(MetaError::Rejected)
    }

    /// Sends a request to the meta leader, retrying for a few seconds. The request must be
    /// idempotent.
    pub(super) async fn call_leader(
        self: &Arc<Self>,
        ask: &MetaRequest,
    ) -> Result<MetaResponse, MetaError> {
        let until = Instant::now() + self.transport.timeout_scale().apply(COMMAND_TIMEOUT);
        let mut hint = None;
        let mut unknown = false;
        for turn in 0.. {
            let Some(target) = self.pick_target(hint.take(), turn) else {
                tokio::time::sleep(RETRY_DELAY).await;
                if Instant::now() >= until {
                    break;
                }
                continue;
            };
            match self.attempt(target, ask).await {
                Attempt::Answered(MetaResponse::Failed(why)) => return Err(MetaError::Failed(why)),
                Attempt::Answered(answer) => return Ok(answer),
                Attempt::Redirect(leader) => hint = leader.filter(|leader| *leader != target),
                Attempt::Unknown => unknown = true,
            }
            if Instant::now() >= until {
                break;
            }
            tokio::time::sleep(RETRY_DELAY).await;
        }
        Err(if unknown {
            MetaError::Unknown
        } else {
            MetaError::NoQuorum
        })
    }

    /// Picks this node if it leads, else the presumed leader, else the peers round-robin.
    fn pick_target(&self, hint: Option<NodeId>, turn: usize) -> Option<NodeId> {
        if self.leads() {
            return Some(self.me);
        }
        let known = || {
            let owner = self.nodes.owner(ShardId::META).map(|owner| owner.node);
            owner.or_else(|| self.groups.leader(ShardId::META))
        };
        // The known leader may be stale, so every second attempt tries another peer.
        let known = if turn.is_multiple_of(2) {
            known()
        } else {
            None
        };
        let peers = self.transport.peers().borrow().clone();
        let up: Vec<NodeId> = peers
            .iter()
            .filter(|peer| peer.reach == Reachability::Connected)
            .map(|peer| peer.node)
            .collect();
        hint.or(known)
            .filter(|node| up.contains(node))
            .or_else(|| up.get(turn / 2 % up.len().max(1)).copied())
    }

    async fn attempt(self: &Arc<Self>, target: NodeId, ask: &MetaRequest) -> Attempt {
        let answer = if target == self.me {
            self.decide(ask).await
        } else {
            match self.call(target, ask, ATTEMPT_TIMEOUT).await {
                Ok(answer) => answer,
                Err(PeerError::Unknown(_)) => return Attempt::Unknown,
                Err(error) => {
                    tracing::debug!(%error, "command rejected");
                    return Attempt::Redirect(None);
                },
            }
        };
        match answer {
            MetaResponse::Decided(_)
            | MetaResponse::Catalog(_)
            | MetaResponse::CatalogRevision(_)
            | MetaResponse::Done
            | MetaResponse::Revoked(_)
            | MetaResponse::Failed(_) => Attempt::Answered(answer),
            MetaResponse::NotLeader(leader) => Attempt::Redirect(leader),
            MetaResponse::Unknown | MetaResponse::Observed(_) | MetaResponse::Survey(_) => {
                Attempt::Unknown
            },
        }
    }

    /// Handles a leader-only request locally.
    async fn decide(self: &Arc<Self>, ask: &MetaRequest) -> MetaResponse {
        match ask {
            MetaRequest::Command(request) => self.command(request).await,
            MetaRequest::Catalog(_)
            | MetaRequest::CatalogRevision
            | MetaRequest::Uses(_)
            | MetaRequest::Seal => self.catalog.handle_request(ask).await,
            MetaRequest::Revoke(orders) => self.revocations.decide(orders.clone()).await,
            MetaRequest::Observe | MetaRequest::Survey | MetaRequest::Order { .. } => {
                MetaResponse::Failed("no decision".to_owned())
            },
        }
    }

    /// Decides a command, if this node leads.
    pub(super) async fn command(self: &Arc<Self>, request: &Request) -> MetaResponse {
        let decided = self.command_with_lock(request).await;
        decided.unwrap_or_else(|refused| refused)
    }

    async fn command_with_lock(
        self: &Arc<Self>,
        request: &Request,
    ) -> Result<MetaResponse, MetaResponse> {
        let mut turn = self.desk.acquire(self.groups.as_ref()).await?;
        let failed = |error: rows::RowError| MetaResponse::Failed(error.to_string());
        let map = rows::read(self.groups.as_ref()).map_err(failed)?;
        let decision = match decide(&map, request, (self.config.clock)()) {
            Ok(decision) => decision,
            Err(rejected) => return Ok(turn.if_still_leader(MetaResponse::Decided(Err(rejected)))),
        };
        if decision.rows.is_empty() {
            return Ok(turn.if_still_leader(MetaResponse::Decided(Ok(decision.outcome))));
        }
        if let Command::Remove { node, .. } = request.command
            && let Some(refused) = self.check_removal(&map, &decision, node).await
        {
            return Ok(turn.if_still_leader(refused));
        }
        let mut replaced = None;
        if let Command::AdmitNamed { name, .. } = &request.command
            && let Some(node) = map.member_named(name)
        {
            if let Some(refused) = self.check_replacement(&map, &decision, node).await {
                return Ok(turn.if_still_leader(refused));
            }
            replaced = Some((node, name));
        }
        if let Command::HandedOver { node, .. } = request.command
            && let Some(refused) = self.check_handover(&map, node).await
        {
            return Ok(turn.if_still_leader(refused));
        }
        let writes: Result<Vec<_>, _> = decision.rows.iter().map(rows::write).collect();
        let writes = writes.map_err(failed)?;
        turn.propose(writes).await?;
        if let Some((node, name)) = replaced {
            tracing::warn!(
                peer = node.0,
                name,
                "removed a node because an empty node joined with its name"
            );
        }
        self.refresh();
        Ok(MetaResponse::Decided(Ok(decision.outcome)))
    }
}
