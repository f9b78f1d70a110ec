//! RPC messages for reports and streams.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use umbel_core::{
    ids::{DeviceId, NodeId, ShardId},
    streams::{Latest, Report, Status},
};

use crate::{
    fleet::LocalFleet,
    model::Refused,
    responses,
    rpc::{RequestId, Rpc, Target, macros::requests},
};

requests! {
    pub enum StreamRequest -> StreamResponse {
        Forward(ForwardReports) since V0_2,
        Latest(GetLatestValues) since V0_2,
        Statuses(GetStreamStatuses) since V0_2,
    }
}

responses! {
    #[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
    pub enum StreamResponse {
        /// All batches were ingested except those of these shards, which the node does not serve.
        RejectedShards(Vec<ShardId>),
        /// By metric.
        Latest(BTreeMap<String, Latest>),
        /// By stream.
        Statuses(BTreeMap<String, Status>),
    }
}

/// A report forwarded to its device's owner.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Forwarded {
    pub report: Report,
    /// Store the report in history as well as in the latest values.
    pub is_for_history: bool,
}

/// Reports of one shard, in the order of their arrival.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Batch {
    /// Stable across retries.
    pub id: RequestId,
    pub shard: ShardId,
    pub reports: Vec<Forwarded>,
}

/// Ingests these batches.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ForwardReports {
    pub batches: Vec<Batch>,
}

impl Rpc for ForwardReports {
    type Reply = Vec<ShardId>;

    async fn handle(self, fleet: &LocalFleet, _: NodeId) -> Result<Self::Reply, Refused> {
        let batches = self.batches.into_iter();
        let refused = batches.filter_map(|batch| fleet.ingest(batch).err());
        Ok(refused.map(|batch| batch.shard).collect())
    }
}

/// The latest values of a device.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct GetLatestValues {
    pub device: DeviceId,
}

impl Rpc for GetLatestValues {
    type Reply = BTreeMap<String, Latest>;

    fn target(&self) -> Target<'_> {
        Target::key(self.device.as_str())
    }

    async fn handle(self, fleet: &LocalFleet, _: NodeId) -> Result<Self::Reply, Refused> {
        fleet.latest(&self.device)
    }
}

/// Requests the node's stream statuses.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct GetStreamStatuses;

impl Rpc for GetStreamStatuses {
    type Reply = BTreeMap<String, Status>;

    async fn handle(self, fleet: &LocalFleet, _: NodeId) -> Result<Self::Reply, Refused> {
        Ok(fleet.common.streams.statuses())
    }
}
