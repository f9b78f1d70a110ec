//! What nodes say to each other about reports and streams.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use umbel_core::{
    ids::{DeviceId, ShardId},
    stream::{Latest, Report, Status},
};

use super::RequestId;

/// A report on its way to the owner of its device.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Forwarded {
    /// The report.
    pub report: Report,
    /// Whether it goes to history, beside the latest values.
    pub is_for_history: bool,
}

/// Reports of one shard, in the order of their arrival.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Batch {
    /// The same however often it is sent.
    pub id: RequestId,
    /// Of which shard.
    pub shard: ShardId,
    /// The reports.
    pub reports: Vec<Forwarded>,
}

/// A question to another node. The order is part of the format.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Ask {
    /// Take these.
    Take(Vec<Batch>),
    /// The latest values of a device.
    Latest(DeviceId),
    /// How its streams are doing.
    Statuses,
}

/// An answer. The order is part of the format.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Told {
    /// All is taken but the batches of these shards, which it does not serve.
    TakenBut(Vec<ShardId>),
    /// By metric.
    Latest(BTreeMap<String, Latest>),
    /// By stream.
    Statuses(BTreeMap<String, Status>),
}
