//! Device counts.

use serde::Serialize;
use umbel_actors::ClusterTally;
use umbel_core::ids::ShardId;
use utoipa::ToSchema;

/// A device count.
#[derive(Debug, Serialize, ToSchema)]
pub(crate) struct DeviceCount {
    /// Number of devices.
    pub count: u64,
    /// Shards that could not be read. Their devices are not counted.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    #[schema(required = false)]
    pub missing_shards: Vec<u16>,
}

/// Device counts by the value of a field.
#[derive(Debug, Serialize, ToSchema)]
pub(crate) struct DeviceCounts {
    /// The field.
    #[schema(example = "site")]
    pub by: String,
    /// The values, most frequent first.
    pub items: Vec<ValueCount>,
    /// Number of devices whose value is not listed because of the limit.
    pub others: u64,
    /// Number of devices without a value.
    pub without: u64,
    /// Total number of matching devices.
    pub count: u64,
    /// Shards that could not be read. Their devices are not counted.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    #[schema(required = false)]
    pub missing_shards: Vec<u16>,
}

/// The device count for one value.
#[derive(Debug, Serialize, ToSchema)]
pub(crate) struct ValueCount {
    /// The value.
    #[schema(example = "hq")]
    pub value: String,
    /// Number of devices with this value.
    pub count: u64,
}

impl From<ClusterTally> for DeviceCount {
    fn from(cluster_tally: ClusterTally) -> Self {
        Self {
            count: cluster_tally.tally.count,
            missing_shards: numbers(&cluster_tally.missing),
        }
    }
}

impl DeviceCounts {
    /// Keeps at most `limit` values of the field.
    pub(crate) fn new(group_by: &str, mut cluster_tally: ClusterTally, limit: usize) -> Self {
        let tally = &mut cluster_tally.tally;
        tally.truncate(limit);
        let items = tally.ranked().into_iter().map(|(value, count)| ValueCount {
            value: value.to_owned(),
            count,
        });

        Self {
            by: group_by.to_owned(),
            items: items.collect(),
            others: tally.others,
            without: tally.without,
            count: tally.count,
            missing_shards: numbers(&cluster_tally.missing),
        }
    }
}

fn numbers(shards: &[ShardId]) -> Vec<u16> {
    shards.iter().map(|shard| shard.0).collect()
}
