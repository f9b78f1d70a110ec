//! The owner's part of a map of devices, which the index has.

use std::sync::Arc;

use umbel_core::{
    index::{DeviceMap, MapView},
    query::Known,
};

use super::query;
use crate::{
    model::{Filter, Refused},
    shard::Shard,
};

/// Draws the devices of some shards of this node.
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
            query::look(shard, device.clone())?.filter(|seen| filter.takes(shard, seen))
        {
            let known = Known {
                id: device.as_str(),
                record: &seen.record,
                flapping: seen.flapping,
            };
            map.add(view, &device, &known);
        }
    }
    shard.still(term)
}
