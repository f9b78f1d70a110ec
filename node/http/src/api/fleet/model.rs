//! The fleet summary and the change digest.

use serde::Serialize;
use umbel_services::{feed::Event, time::Moment};
use utoipa::ToSchema;

use crate::api::devices::count_model::ValueCount;

/// Device counts by state. Each device is counted once.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, ToSchema)]
pub(crate) struct StateCounts {
    /// Number of online devices.
    pub(crate) online: u64,
    /// Number of devices in their grace period.
    pub(crate) stale: u64,
    /// Number of offline devices.
    pub(crate) offline: u64,
    /// Number of registered devices that have never connected.
    pub(crate) never: u64,
    /// Number of devices in maintenance, regardless of their state.
    pub(crate) maintenance: u64,
}

/// The device counts of a site or a region.
#[derive(Debug, Serialize, ToSchema)]
pub(crate) struct PlaceCounts {
    /// The name.
    pub(crate) name: String,
    /// The device counts by state.
    pub(crate) devices: StateCounts,
}

/// Device counts by state: in total, per site and per region.
#[derive(Debug, Serialize, ToSchema)]
pub(crate) struct FleetSummary {
    /// When the devices were counted.
    pub(crate) at: Moment,
    /// The counts for all devices.
    pub(crate) devices: StateCounts,
    /// Up to 1,000 sites that have devices. The site with the largest share of offline or stale devices comes first.
    pub(crate) sites: Vec<PlaceCounts>,
    /// Total number of sites.
    pub(crate) site_count: usize,
    /// The regions, with the same order and limit as `sites`.
    pub(crate) regions: Vec<PlaceCounts>,
    /// The reasons why devices are offline or stale, most frequent first. Devices in maintenance are excluded.
    pub(crate) reasons: Vec<ValueCount>,
    /// Shards that could not be read. Their devices are not counted.
    pub(crate) missing_shards: Vec<u16>,
}

/// The changes since the previous digest.
#[derive(Debug, Serialize, ToSchema)]
pub(crate) struct Digest {
    /// The current time on the node.
    pub(crate) at: Moment,
    /// The kinds of changes: `catalog`, and `presence` if the device counts by state changed. With
    /// `client`: `catalog` and the kinds of the client's events, or all kinds if events might have
    /// been lost.
    pub(crate) changed: Vec<&'static str>,
    /// With `client`: up to 100 of the client's latest events.
    pub(crate) events: Vec<Event>,
}
