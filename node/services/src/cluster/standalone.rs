//! Control plane of a standalone node, which rejects all cluster commands.

use std::{collections::BTreeMap, net::SocketAddr, sync::Arc, time::Duration};

use umbel_actors::ports::BoxFuture;
use umbel_core::{
    cluster::{Addresses, Assignment, ClusterMap, Command, Node, NodeState, Profile, Roles},
    ids::{NodeId, ShardId},
    time::Timestamp,
};

use super::{
    control_plane::ControlPlane,
    model::{OperatorError, Token},
};

/// A cluster map with one node that holds every shard.
pub struct Standalone(Arc<ClusterMap>);

impl Standalone {
    pub fn new(node_id: NodeId, shards: u16, now: Timestamp) -> Self {
        let placeholder_address = SocketAddr::from(([127, 0, 0, 1], 0));
        let profile = Profile {
            addresses: Addresses {
                link: placeholder_address,
                gossip: placeholder_address,
                client: None,
            },
            zone: String::new(),
            roles: Roles::default(),
            version: env!("CARGO_PKG_VERSION").to_owned(),
        };
        let node = Node {
            profile,
            state: NodeState::Active,
            admitted_at: now,
        };

        let assignment = Assignment {
            replicas: vec![node_id],
            ..Assignment::default()
        };
        let shards = (0..shards).map(|shard| (ShardId(shard), assignment.clone()));
        Self(Arc::new(ClusterMap {
            nodes: BTreeMap::from([(node_id, node)]),
            shards: shards.collect(),
            ..ClusterMap::default()
        }))
    }

    fn reject_as_standalone<T: Send + 'static>() -> BoxFuture<'static, Result<T, OperatorError>> {
        let reason =
            "this node is standalone: there is no `bind` in [cluster] of its configuration";
        Box::pin(std::future::ready(Err(OperatorError::Conflict(
            reason.to_owned(),
        ))))
    }
}

impl ControlPlane for Standalone {
    fn map(&self) -> Arc<ClusterMap> {
        Arc::clone(&self.0)
    }

    fn command(&self, _: Command) -> BoxFuture<'_, Result<(), OperatorError>> {
        Self::reject_as_standalone()
    }

    fn create_token(&self, _: Duration) -> BoxFuture<'_, Result<Token, OperatorError>> {
        Self::reject_as_standalone()
    }
}
