//! The owner's part of a map of devices, which the index has.

use std::sync::Arc;

use umbel_core::{
    device::Known,
    index::{DeviceMap, MapView},
};

use super::{LocalFleet, query};
use crate::{
    model::{Filter, Refused},
    remote::{Answer, map::Draw},
    shard::Shard,
};

/// Draws the devices of some shards of this node.
pub(super) async fn serve(fleet: &LocalFleet, draw: Draw) -> Answer {
    let shards = match fleet.owned(&draw.shards) {
        Ok(shards) => shards,
        Err(why) => return Answer::from_refusal(why),
    };
    let filter = Filter {
        query: draw.query,
        ..draw.filter
    };
    let view = draw.view;
    let read = move || {
        let mut map = DeviceMap::default();
        for shard in &shards {
            add_shard(&mut map, shard, &filter, &view)?;
        }
        Ok(map)
    };
    let drawn = tokio::task::spawn_blocking(read).await;
    match drawn.unwrap_or(Err(Refused::Stopping)) {
        Ok(map) => Answer::Map(Box::new(map)),
        Err(why) => Answer::from_refusal(why),
    }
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
