//! The fleet at one look.

use serde::Serialize;
use utoipa::ToSchema;

use super::{Event, ValueCount};
use crate::time::Moment;

/// Numbers of devices. Each is in one of them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, ToSchema)]
pub(crate) struct StateCounts {
    /// There.
    pub(crate) online: u64,
    /// In their grace period.
    pub(crate) stale: u64,
    /// Gone.
    pub(crate) offline: u64,
    /// The device is registered but has never connected.
    pub(crate) never: u64,
    /// Taken out of service, whatever their state.
    pub(crate) maintenance: u64,
}

/// The devices of a site or a region.
#[derive(Debug, Serialize, ToSchema)]
pub(crate) struct PlaceCounts {
    /// The name.
    pub(crate) name: String,
    /// How they are.
    pub(crate) devices: StateCounts,
}

/// How devices are: all, by site and by region.
#[derive(Debug, Serialize, ToSchema)]
pub(crate) struct FleetSummary {
    /// When they were counted.
    pub(crate) at: Moment,
    /// All of them.
    pub(crate) devices: StateCounts,
    /// The sites that devices name, those first that have the largest share offline or stale; at most 1,000.
    pub(crate) sites: Vec<PlaceCounts>,
    /// How many sites there are.
    pub(crate) site_count: usize,
    /// The same for regions.
    pub(crate) regions: Vec<PlaceCounts>,
    /// Why devices in service are offline or stale, the most frequent reason first.
    pub(crate) reasons: Vec<ValueCount>,
    /// Shards that nobody could read: their devices are not counted.
    pub(crate) missing_shards: Vec<u16>,
}

/// What changed since the digest before.
#[derive(Debug, Serialize, ToSchema)]
pub(crate) struct Digest {
    /// The time of the node.
    pub(crate) at: Moment,
    /// `catalog`; and `presence` if the numbers of devices in each state changed. With `client`: `catalog`, and the kinds of
    /// its events, or all kinds if some may have been lost.
    pub(crate) changed: Vec<&'static str>,
    /// With `client`: its latest events, at most 100.
    pub(crate) events: Vec<Event>,
}
