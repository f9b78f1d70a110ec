//! Requests that read the devices of several shards.

use std::sync::Arc;

use serde::{Deserialize, Serialize};
use umbel_core::{
    ids::{DeviceId, NodeId, ShardId},
    index::{DeviceMap, MapView, Sort, SortKey, Tally},
    query::Query,
};

use super::{counts, map, query, sorted};
use crate::{
    fleet::LocalFleet,
    model::{Counts, DeviceView, Filter, Page, Quarantined, Refused},
    rpc::Rpc,
    shard::Shard,
};

/// One page of a sorted list.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct SortedPage {
    /// The devices, each with the key that it had when it was selected. Its record can be newer.
    pub devices: Vec<(SortKey, DeviceView)>,
    /// The key up to which the page is complete, if more devices may follow.
    pub next: Option<SortKey>,
}

/// Devices of some shards, in id order.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ListDevices {
    pub shards: Vec<ShardId>,
    pub filter: Filter,
    pub after: Option<DeviceId>,
    pub limit: u32,
}

impl Rpc for ListDevices {
    type Reply = Page;

    async fn handle(self, fleet: &LocalFleet, _: NodeId) -> Result<Self::Reply, Refused> {
        fleet
            .list_devices(&self.shards, self.filter, self.after, self.limit as usize)
            .await
    }
}

/// A request for a page of devices that match a query.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct QueryDevices {
    pub shards: Vec<ShardId>,
    pub filter: Filter,
    /// The query of `filter`, which is not serialized with it.
    pub query: Query,
    pub after: Option<DeviceId>,
    pub limit: u32,
}

impl Rpc for QueryDevices {
    type Reply = Page;

    async fn handle(self, fleet: &LocalFleet, _: NodeId) -> Result<Self::Reply, Refused> {
        let filter = Filter {
            query: Some(self.query),
            ..self.filter
        };
        fleet
            .list_devices(&self.shards, filter, self.after, self.limit as usize)
            .await
    }
}

/// A request for one page of a sorted list.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ListSortedDevices {
    /// Shards that the receiver owns.
    pub shards: Vec<ShardId>,
    /// Selects the devices.
    pub filter: Filter,
    /// The query of `filter`, which is not serialized with it.
    pub query: Option<Query>,
    /// The order of the list.
    pub sort: Sort,
    /// The `next` of the previous page.
    pub after: Option<SortKey>,
    /// Maximum number of devices.
    pub limit: u32,
}

impl Rpc for ListSortedDevices {
    type Reply = Box<SortedPage>;

    async fn handle(self, fleet: &LocalFleet, _: NodeId) -> Result<Self::Reply, Refused> {
        sorted::page(fleet, self).await.map(Box::new)
    }
}

/// Counts the clients of some shards.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CountClients {
    pub shards: Vec<ShardId>,
}

impl Rpc for CountClients {
    type Reply = Counts;

    async fn handle(self, fleet: &LocalFleet, _: NodeId) -> Result<Self::Reply, Refused> {
        fleet.count_clients(&self.shards)
    }
}

/// A request for device counts.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CountDevices {
    pub shards: Vec<ShardId>,
    pub filter: Filter,
    /// The query of `filter`, which is not serialized with it.
    pub query: Option<Query>,
    /// The field to group by.
    pub group_by: Option<String>,
}

impl Rpc for CountDevices {
    type Reply = Box<Tally>;

    async fn handle(self, fleet: &LocalFleet, _: NodeId) -> Result<Self::Reply, Refused> {
        let filter = Filter {
            query: self.query,
            ..self.filter
        };
        fleet
            .tally_devices(&self.shards, filter, self.group_by)
            .await
            .map(Box::new)
    }
}

/// How many devices of some shards are at each of these sites.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CountAtSites {
    pub shards: Vec<ShardId>,
    /// Names of sites.
    pub sites: Vec<String>,
}

impl Rpc for CountAtSites {
    type Reply = Vec<u64>;

    async fn handle(self, fleet: &LocalFleet, _: NodeId) -> Result<Self::Reply, Refused> {
        Ok(counts::count_at_sites(
            &fleet.require_owned_shards(&self.shards)?,
            &self.sites,
        ))
    }
}

/// Devices in quarantine.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ListQuarantined {
    pub shards: Vec<ShardId>,
}

impl Rpc for ListQuarantined {
    type Reply = Vec<Quarantined>;

    async fn handle(self, fleet: &LocalFleet, _: NodeId) -> Result<Self::Reply, Refused> {
        Ok(query::quarantined(
            &fleet.require_owned_shards(&self.shards)?,
        ))
    }
}

/// A request for the devices in a geographic area.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MapDevices {
    pub shards: Vec<ShardId>,
    pub filter: Filter,
    /// The query of `filter`, which is not serialized with it.
    pub query: Option<Query>,
    /// Area and resolution.
    pub view: MapView,
}

impl Rpc for MapDevices {
    type Reply = Box<DeviceMap>;

    async fn handle(self, fleet: &LocalFleet, _: NodeId) -> Result<Self::Reply, Refused> {
        let filter = Filter {
            query: self.query,
            ..self.filter
        };
        let read =
            move |shards: &[Arc<Shard>]| map::build_map(shards, &filter, &self.view).map(Box::new);
        fleet.read_all(&self.shards, read).await
    }
}
