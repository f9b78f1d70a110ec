//! A map of the devices of the whole cluster, put together from what each owner draws.

use umbel_core::{
    cluster::Release,
    ids::ShardId,
    index::{DeviceMap, MapView},
};

use super::{FleetRouter, odd};
use crate::{
    model::{Filter, Refused},
    remote::{Answer, Verb, map::Draw},
};

impl FleetRouter {
    /// Where the devices are that a filter takes, and the shards that nobody could read.
    pub async fn map(
        &self,
        filter: Filter,
        view: MapView,
    ) -> Result<(DeviceMap, Vec<ShardId>), Refused> {
        if self.0.nodes.oldest_release() < Release::V0_2 {
            return Err(Refused::Unavailable);
        }
        let ask = |shards| {
            Verb::Draw(Box::new(Draw {
                shards,
                filter: filter.clone(),
                query: filter.query.clone(),
                view: view.clone(),
            }))
        };
        let (answers, missing) = self.0.gather(ask).await?;
        let mut map = DeviceMap::default();
        for answer in answers {
            if let Answer::Map(part) = answer {
                map += *part;
            } else {
                return Err(odd(&"draw", &answer));
            }
        }
        Ok((map, missing))
    }
}
