//! Numbers of devices.

use serde::Serialize;
use umbel_actors::Counted;
use umbel_core::ids::ShardId;
use utoipa::ToSchema;

/// Count devices.
#[derive(Debug, Serialize, ToSchema)]
pub struct DeviceCount {
    /// The number.
    pub count: u64,
    /// Shards that nobody could read now: their devices are not counted.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    #[schema(required = false)]
    pub missing_shards: Vec<u16>,
}

/// How many devices have each value of a field.
#[derive(Debug, Serialize, ToSchema)]
pub struct DeviceCounts {
    /// The field.
    #[schema(example = "site")]
    pub by: String,
    /// Its values, those first that most devices have.
    pub items: Vec<ValueCount>,
    /// Devices with another value: there are more than fit.
    pub others: u64,
    /// Devices without one.
    pub without: u64,
    /// All devices that were asked for.
    pub count: u64,
    /// Shards that nobody could read now: their devices are not counted.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    #[schema(required = false)]
    pub missing_shards: Vec<u16>,
}

/// How many devices have a value.
#[derive(Debug, Serialize, ToSchema)]
pub struct ValueCount {
    /// The value.
    #[schema(example = "hq")]
    pub value: String,
    /// How many have it.
    pub count: u64,
}

impl From<Counted> for DeviceCount {
    fn from(counted: Counted) -> Self {
        Self {
            count: counted.tally.count,
            missing_shards: numbers(&counted.missing),
        }
    }
}

impl DeviceCounts {
    /// At most so many values of a field.
    pub(crate) fn new(by: &str, mut counted: Counted, limit: usize) -> Self {
        let tally = &mut counted.tally;
        tally.shorten(limit);
        let items = tally.ranked().into_iter().map(|(value, count)| ValueCount {
            value: value.to_owned(),
            count,
        });
        Self {
            by: by.to_owned(),
            items: items.collect(),
            others: tally.others,
            without: tally.without,
            count: tally.count,
            missing_shards: numbers(&counted.missing),
        }
    }
}

fn numbers(shards: &[ShardId]) -> Vec<u16> {
    shards.iter().map(|shard| shard.0).collect()
}
