//! What owners are asked for a map of devices.

use serde::{Deserialize, Serialize};
use umbel_core::{ids::ShardId, index::MapView, query::Query};

use crate::model::Filter;

/// A question for the devices in a part of the earth.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Draw {
    /// Of which shards.
    pub shards: Vec<ShardId>,
    /// Which. Its query travels by itself.
    pub filter: Filter,
    /// Which of these.
    pub query: Option<Query>,
    /// Where, and how closely.
    pub view: MapView,
}
