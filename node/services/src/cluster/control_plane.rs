//! The interface for changes to the cluster map, and its implementation on the meta group.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use umbel_actors::ports::{BoxFuture, Clock};
use umbel_cluster::meta::{Meta, MetaError};
use umbel_core::{
    cluster::{ClusterCommandError, ClusterMap, Command, NodeState, RepairError, RepairPlan},
    ids::{NodeId, ShardId},
    placement::LinkStatus,
};

use super::model::{OperatorError, Token};

/// Manages cluster membership and shard placement.
pub trait ControlPlane: Send + Sync + 'static {
    /// Returns this node's view of the cluster map.
    fn map(&self) -> Arc<ClusterMap>;
    fn command(&self, command: Command) -> BoxFuture<'_, Result<(), OperatorError>>;
    fn create_token(&self, ttl: Duration) -> BoxFuture<'_, Result<Token, OperatorError>>;
    fn links(&self) -> LinkStatus {
        LinkStatus::default()
    }
    /// Compares the replicas that survive the loss of these nodes. Changes nothing.
    fn plan_repair(
        &self,
        _lost: BTreeSet<NodeId>,
        _allow_empty: bool,
    ) -> BoxFuture<'_, Result<RepairPlan, OperatorError>> {
        let reason = "this node is standalone, so it has no other replicas: restore a backup";
        Box::pin(std::future::ready(Err(OperatorError::Conflict(
            reason.to_owned(),
        ))))
    }
}

/// The control plane backed by the meta group.
pub struct MetaControlPlane {
    pub meta: Arc<Meta>,
    pub clock: Arc<dyn Clock>,
}

impl ControlPlane for MetaControlPlane {
    fn map(&self) -> Arc<ClusterMap> {
        self.meta.map()
    }

    fn links(&self) -> LinkStatus {
        self.meta.links().borrow().clone()
    }

    fn plan_repair(
        &self,
        lost: BTreeSet<NodeId>,
        allow_empty: bool,
    ) -> BoxFuture<'_, Result<RepairPlan, OperatorError>> {
        Box::pin(async move {
            self.meta
                .plan_repair(&lost, allow_empty)
                .await
                .map_err(|error| {
                    if let RepairError::Rejected(rejection) = error {
                        denied(rejection.into())
                    } else {
                        OperatorError::Conflict(error.to_string())
                    }
                })
        })
    }

    fn command(&self, command: Command) -> BoxFuture<'_, Result<(), OperatorError>> {
        Box::pin(async move {
            let context = CommandContext::from_command(&command);
            let result = self.meta.command(command).await;
            result
                .map(|_outcome| ())
                .map_err(|error| context.denied(error))
        })
    }

    fn create_token(&self, ttl: Duration) -> BoxFuture<'_, Result<Token, OperatorError>> {
        Box::pin(async move {
            let result = self.meta.create_token(ttl).await;
            result.map_err(denied).map(|token| Token {
                token: token.to_string(),
                expires_at: (self.clock.wall() + ttl).into(),
            })
        })
    }
}

/// Context of a command, used to add advice for the operator to a rejection.
enum CommandContext {
    Remove(NodeId),
    Prefer(ShardId, NodeId),
    RotateGossipKey,
    Repair,
    Other,
}

impl CommandContext {
    #[expect(
        clippy::wildcard_enum_match_arm,
        reason = "most rejections need no advice"
    )]
    fn from_command(command: &Command) -> Self {
        match command {
            Command::Remove { node, .. } => Self::Remove(*node),
            Command::Prefer {
                shard,
                node: Some(node),
            } => Self::Prefer(*shard, *node),
            Command::RotateGossipKey { .. } => Self::RotateGossipKey,
            Command::Repair(_) => Self::Repair,
            _ => Self::Other,
        }
    }

    fn denied(&self, error: MetaError) -> OperatorError {
        match (self, &error) {
            (
                Self::Remove(node),
                MetaError::Rejected(ClusterCommandError::NodeState {
                    state: NodeState::Active | NodeState::Draining,
                    ..
                }),
            ) => OperatorError::Conflict(format!(
                "{error}: run `umbel ctl node drain {node} --wait` first; remove a lost node with --force"
            )),
            (Self::Remove(node), MetaError::Rejected(ClusterCommandError::Needed { .. })) => {
                OperatorError::Conflict(format!(
                    "{error}. Wait until `umbel ctl shard list --trouble` shows none; a node that \
                     runs leaves by `umbel ctl node drain {node} --wait` and `umbel ctl node remove {node} --wait`"
                ))
            },
            (Self::Prefer(shard, node), MetaError::Rejected(ClusterCommandError::Invalid { .. })) => {
                OperatorError::Conflict(format!(
                    "node {node} has no replica of shard {shard}; `umbel ctl shard list` shows which nodes do"
                ))
            },
            (Self::RotateGossipKey, MetaError::Rejected(ClusterCommandError::TooMany { .. })) => OperatorError::Conflict(
                "the gossip key is being rotated already: that takes 20 seconds, and continues in the background"
                    .to_owned(),
            ),
            (Self::Repair, MetaError::Rejected(ClusterCommandError::Invalid { .. })) => OperatorError::Conflict(
                "this request changed nothing, because another repair or a node change overlapped with it: run the repair again"
                    .to_owned(),
            ),
            _ => denied(error),
        }
    }
}

#[expect(
    clippy::needless_pass_by_value,
    reason = "signature required by `map_err`"
)]
fn denied(error: MetaError) -> OperatorError {
    let message = error.to_string();
    match error {
        MetaError::Rejected(
            ClusterCommandError::UnknownNode(_) | ClusterCommandError::UnknownShard(_),
        ) => OperatorError::NotFound(message),
        MetaError::Rejected(_) => OperatorError::Conflict(message),
        MetaError::NoQuorum => OperatorError::NoQuorum(
            "the cluster has no quorum: start the nodes that `umbel ctl node list` shows as down. If they are lost, restore a backup or run `umbel cluster recover`".to_owned(),
        ),
        MetaError::Unknown => OperatorError::NoQuorum(
            "the request timed out and may have been applied; check before you retry".to_owned(),
        ),
        MetaError::Failed(_) => {
            tracing::warn!(why = %message, "cannot commit a cluster change");
            OperatorError::Internal(message)
        },
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_overlapping_repair_says_what_to_do() {
        let stale = ClusterCommandError::Invalid {
            subject: "a repair plan".into(),
        };
        let error = CommandContext::Repair.denied(MetaError::Rejected(stale));
        assert!(error.to_string().ends_with("run the repair again"));
    }
}
