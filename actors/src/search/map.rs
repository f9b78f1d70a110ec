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
pub(super) fn draw(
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
    let doubt = filter.find(shard, &shard.index.read()).draw(view, map);
    for device in doubt {
        if let Some(seen) =
            query::read_device(shard, device.clone())?.filter(|seen| filter.matches(shard, seen))
        {
            let known = QueryableDevice {
                id: device.as_str(),
                record: &seen.record,
                flapping: seen.flapping,
            };
            map.add(view, &device, &known);
        }
    }
    shard.ensure_term(term)
}
