//! Forwards commands to the meta leader and executes them there.

use std::{sync::Arc, time::Duration};

use rand::RngExt;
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
        let meta_request = MetaRequest::Command(request);
        let MetaResponse::Decided(result) = self.call_leader(&meta_request).await? else {
            // Unexpected response type.
            return Err(MetaError::Unknown);
        };
        result.map_err(MetaError::Rejected)
    }

    /// Sends a request to the meta leader, retrying for a few seconds. The request must be
    /// idempotent.
    pub(super) async fn call_leader(
        self: &Arc<Self>,
        request: &MetaRequest,
    ) -> Result<MetaResponse, MetaError> {
        let deadline = Instant::now() + self.transport.timeout_scale().apply(COMMAND_TIMEOUT);
        let mut leader_hint = None;
        let mut is_outcome_unknown = false;

        for attempt in 0.. {
            let Some(target) = self.pick_target(leader_hint.take(), attempt) else {
                tokio::time::sleep(RETRY_DELAY).await;
                if Instant::now() >= deadline {
                    break;
                }
                continue;
            };
            match self.attempt(target, request).await {
                Attempt::Answered(MetaResponse::Failed(reason)) => {
                    return Err(MetaError::Failed(reason));
                },
                Attempt::Answered(response) => return Ok(response),
                Attempt::Redirect(leader) => {
                    leader_hint = leader.filter(|leader| *leader != target);
                },
                Attempt::Unknown => is_outcome_unknown = true,
            }

            if Instant::now() >= deadline {
                break;
            }
            tokio::time::sleep(RETRY_DELAY).await;
        }

        Err(if is_outcome_unknown {
            MetaError::Unknown
        } else {
            MetaError::NoQuorum
        })
    }

    /// Picks this node if it leads, else the presumed leader, else the peers round-robin.
    fn pick_target(&self, leader_hint: Option<NodeId>, attempt: usize) -> Option<NodeId> {
        if self.is_meta_leader() {
            return Some(self.node_id);
        }

        let known_leader = || {
            let owner = self.nodes.owner(ShardId::META).map(|owner| owner.node);
            owner.or_else(|| self.groups.leader(ShardId::META))
        };
        // The known leader may be stale, so every second attempt tries another peer.
        let known_leader = if attempt.is_multiple_of(2) {
            known_leader()
        } else {
            None
        };

        let peers = self.transport.peers().borrow().clone();
        let connected: Vec<NodeId> = peers
            .iter()
            .filter(|peer| peer.reachability == Reachability::Connected)
            .map(|peer| peer.node)
            .collect();
        leader_hint
            .or(known_leader)
            .filter(|node| connected.contains(node))
            .or_else(|| connected.get(attempt / 2 % connected.len().max(1)).copied())
    }

    async fn attempt(self: &Arc<Self>, target: NodeId, request: &MetaRequest) -> Attempt {
        let response = if target == self.node_id {
            self.decide(request).await
        } else {
            match self.call(target, request, ATTEMPT_TIMEOUT).await {
                Ok(response) => response,
                Err(PeerError::Unknown(_)) => return Attempt::Unknown,
                Err(error) => {
                    tracing::debug!(%error, "command rejected");
                    return Attempt::Redirect(None);
                },
            }
        };

        match response {
            MetaResponse::Decided(_)
            | MetaResponse::Catalog(_)
            | MetaResponse::CatalogRevision(_)
            | MetaResponse::Done
            | MetaResponse::Revoked(_)
            | MetaResponse::Failed(_) => Attempt::Answered(response),
            MetaResponse::NotLeader(leader) => Attempt::Redirect(leader),
            MetaResponse::Unknown | MetaResponse::Observed(_) | MetaResponse::Survey(_) => {
                Attempt::Unknown
            },
        }
    }

    /// Handles a leader-only request locally.
    async fn decide(self: &Arc<Self>, meta_request: &MetaRequest) -> MetaResponse {
        match meta_request {
            MetaRequest::Command(request) => self.command(request).await,
            MetaRequest::Catalog(_)
            | MetaRequest::CatalogAs(..)
            | MetaRequest::CatalogRevision
            | MetaRequest::RecordUses(_)
            | MetaRequest::CreateEncryptionKey => self.catalog.handle_request(meta_request).await,
            MetaRequest::Revoke(updates) => self.revocations.decide(updates.clone()).await,
            MetaRequest::Observe | MetaRequest::Survey | MetaRequest::Order { .. } => {
                MetaResponse::Failed("no decision".to_owned())
            },
        }
    }

    /// Decides a command, if this node leads.
    pub(super) async fn command(self: &Arc<Self>, request: &Request) -> MetaResponse {
        let result = self.command_with_lock(request).await;
        result.unwrap_or_else(|rejection| rejection)
    }

    async fn command_with_lock(
        self: &Arc<Self>,
        request: &Request,
    ) -> Result<MetaResponse, MetaResponse> {
        let mut guard = self.decision_lock.acquire(self.groups.as_ref()).await?;
        let to_failure = |error: rows::RowError| MetaResponse::Failed(error.to_string());
        let map = rows::read(self.groups.as_ref()).map_err(to_failure)?;

        let decision = match decide(&map, request, (self.config.clock)()) {
            Ok(decision) => decision,
            Err(error) => return Ok(guard.if_still_leader(MetaResponse::Decided(Err(error)))),
        };
        if decision.rows.is_empty() {
            return Ok(guard.if_still_leader(MetaResponse::Decided(Ok(decision.outcome))));
        }

        if let Command::Remove { node, .. } = request.command
            && let Some(rejection) = self.check_removal(&map, &decision, node).await
        {
            return Ok(guard.if_still_leader(rejection));
        }
        let mut replaced_node = None;
        if let Command::AdmitNamed { name, .. } = &request.command
            && let Some(node) = map.member_named(name)
        {
            if let Some(rejection) = self.check_replacement(&map, &decision, node).await {
                return Ok(guard.if_still_leader(rejection));
            }
            replaced_node = Some((node, name));
        }
        if let Command::HandedOver { node, .. } = request.command
            && let Some(rejection) = self.check_handover(&map, node).await
        {
            return Ok(guard.if_still_leader(rejection));
        }

        let writes: Result<Vec<_>, _> = decision.rows.iter().map(rows::write).collect();
        let writes = writes.map_err(to_failure)?;
        guard.propose(writes).await?;

        if let Some((node, name)) = replaced_node {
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
