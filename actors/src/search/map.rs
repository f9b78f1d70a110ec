//! Owner side of device map queries, served from the search index.

use std::sync::Arc;

use umbel_core::{
    index::{DeviceMap, MapView},
    query::QueryableDevice,
};

use super::query;
use crate::{
    model::{Filter, Refused},
    shard::Shard,
};

/// Builds the map for local shards.
pub(super) fn build_map(
    shards: &[Arc<Shard>],
    filter: &Filter,
    view: &MapView,
) -> Result<DeviceMap, Refused> {
    let mut map = DeviceMap::default();
    for shard in shards {
        add_shard(&mut map, shard, filter, view)?;
    }
    Ok(map)
}

fn add_shard(
    map: &mut DeviceMap,
    shard: &Arc<Shard>,
    filter: &Filter,
    view: &MapView,
) -> Result<(), Refused> {
    let term = shard.term()?;
    let undecided = filter.find(shard, &shard.index.read()).draw(view, map);
    for device in undecided {
        if let Some(device_view) = query::read_device(shard, device.clone())?
            .filter(|device_view| filter.matches(shard, device_view))
        {
            let queryable = QueryableDevice {
                id: device.as_str(),
                record: &device_view.record,
                flapping: device_view.flapping,
            };
            map.add(view, &device, &queryable);
        }
    }
    shard.ensure_term(term)
}
