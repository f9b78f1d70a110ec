//! The interface for changes to the cluster map, and its implementation on the meta group.

use std::{sync::Arc, time::Duration};

use umbel_actors::ports::{BoxFuture, Clock};
use umbel_cluster::meta::{Meta, MetaError};
use umbel_core::{
    cluster::{ClusterMap, Command, NodeState, Rejected},
    ids::{NodeId, ShardId},
};

use super::model::{Denied, Token};

/// Where the cluster decides about itself.
pub trait ControlPlane: Send + Sync + 'static {
    /// What was decided so far, as this node knows it.
    fn map(&self) -> Arc<ClusterMap>;
    /// Decides something.
    fn command(&self, command: Command) -> BoxFuture<'_, Result<(), Denied>>;
    /// Makes a token.
    fn create_token(&self, ttl: Duration) -> BoxFuture<'_, Result<Token, Denied>>;
}

/// The council of a cluster: its meta group.
pub struct MetaControlPlane {
    pub meta: Arc<Meta>,
    pub clock: Arc<dyn Clock>,
}

impl ControlPlane for MetaControlPlane {
    fn map(&self) -> Arc<ClusterMap> {
        self.meta.map()
    }

    fn command(&self, command: Command) -> BoxFuture<'_, Result<(), Denied>> {
        Box::pin(async move {
            let subject = Subject::of(&command);
            let done = self.meta.command(command).await;
            done.map(|_outcome| ())
                .map_err(|error| subject.denied(error))
        })
    }

    fn create_token(&self, ttl: Duration) -> BoxFuture<'_, Result<Token, Denied>> {
        Box::pin(async move {
            let made = self.meta.create_token(ttl).await;
            made.map_err(denied).map(|token| Token {
                token: token.to_string(),
                expires_at: (self.clock.wall() + ttl).into(),
            })
        })
    }
}

/// What a refusal is about, for the words that tell an operator what to do instead.
enum Subject {
    Remove(NodeId),
    Prefer(ShardId, NodeId),
    RotateGossipKey,
    Other,
}

impl Subject {
    #[expect(clippy::wildcard_enum_match_arm, reason = "most refusals say enough")]
    fn of(command: &Command) -> Self {
        match command {
            Command::Remove { node, .. } => Self::Remove(*node),
            Command::Prefer {
                shard,
                node: Some(node),
            } => Self::Prefer(*shard, *node),
            Command::RotateGossipKey { .. } => Self::RotateGossipKey,
            _ => Self::Other,
        }
    }

    fn denied(&self, error: MetaError) -> Denied {
        match (self, &error) {
            (
                Self::Remove(node),
                MetaError::Rejected(Rejected::NodeState {
                    state: NodeState::Active | NodeState::Draining,
                    ..
                }),
            ) => Denied::Conflict(format!(
                "{error}: run `umbel ctl drain {node} --wait` first; remove a lost node with --force"
            )),
            (Self::Remove(node), MetaError::Rejected(Rejected::Needed { .. })) => {
                Denied::Conflict(format!(
                    "{error}. Wait until `umbel ctl shards --trouble` shows none, and start nodes that are down; a node that \
                     runs leaves by `umbel ctl drain {node} --wait` and `umbel ctl remove {node} --wait`"
                ))
            },
            (Self::Prefer(shard, node), MetaError::Rejected(Rejected::Invalid { .. })) => {
                Denied::Conflict(format!(
                    "node {node} has no replica of shard {shard}; `umbel ctl shards` shows which nodes do"
                ))
            },
            (Self::RotateGossipKey, MetaError::Rejected(Rejected::TooMany { .. })) => Denied::Conflict(
                "the gossip key is being rotated already: that takes 20 seconds, and continues in the background"
                    .to_owned(),
            ),
            _ => denied(error),
        }
    }
}

#[expect(clippy::needless_pass_by_value, reason = "the shape `map_err` wants")]
fn denied(error: MetaError) -> Denied {
    let why = error.to_string();
    match error {
        MetaError::Rejected(Rejected::UnknownNode(_) | Rejected::UnknownShard(_)) => {
            Denied::NotFound(why)
        },
        MetaError::Rejected(_) => Denied::Conflict(why),
        MetaError::NoQuorum => Denied::NoQuorum(
            "the cluster has no quorum; `umbel ctl nodes` shows which nodes are down".to_owned(),
        ),
        MetaError::Unknown => Denied::NoQuorum(
            "the request timed out and may have been applied; check before you retry".to_owned(),
        ),
        MetaError::Failed(_) => {
            tracing::warn!(%why, "cannot commit a cluster change");
            Denied::Internal(why)
        },
    }
}
