//! Requests about the delivery of configurations.

use serde::{Deserialize, Serialize};
use umbel_core::ids::{NodeId, ShardId};

use crate::{
    fleet::LocalFleet,
    model::{ConfigurationProgress, Refused},
    rpc::Rpc,
};

/// How far the devices of some shards are with their configurations.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct GetConfigurationProgress {
    /// Of which shards.
    pub shards: Vec<ShardId>,
}

impl Rpc for GetConfigurationProgress {
    type Reply = ConfigurationProgress;

    async fn handle(self, fleet: &LocalFleet, _: NodeId) -> Result<Self::Reply, Refused> {
        fleet.shard_configuration_progress(&self.shards)
    }
}
