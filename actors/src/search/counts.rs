//! Owner side of device counts, served from the search index.

use std::sync::Arc;

use umbel_core::{ids::ShardId, index::Tally, query::Field};

use super::query;
use crate::{
    fleet::LocalFleet,
    model::{Filter, Refused},
    shard::Shard,
};

/// Counts the devices at each of `sites`.
pub(super) fn count_at_sites(shards: &[Arc<Shard>], sites: &[String]) -> Vec<u64> {
    let mut total = vec![0; sites.len()];
    for shard in shards {
        let index = shard.index.read();
        for (total, site) in total.iter_mut().zip(sites) {
            *total += index.count_at_site(site) as u64;
        }
    }
    total
}

impl LocalFleet {
    /// Counts devices of some shards of this node, by the values of a field if one is named.
    pub(super) async fn tally_devices(
        &self,
        shards: &[ShardId],
        filter: Filter,
        group_by: Option<String>,
    ) -> Result<Tally, Refused> {
        let shards = self.require_owned_shards(shards)?;
        // An unknown field comes from a newer node. A retry succeeds once all nodes are upgraded.
        let group_by = group_by
            .map(|name| Field::parse_grouping(&name))
            .transpose();
        let group_by = group_by.map_err(|_unknown| Refused::Unavailable)?;

        let read = move || {
            let mut total = Tally::default();
            for shard in &shards {
                total += tally_shard(shard, &filter, group_by.as_ref())?;
            }
            total.truncate(Tally::VALUES_MAX);
            Ok(total)
        };
        umbel_storage::spawn_blocking(read)
            .await
            .unwrap_or(Err(Refused::Stopping))
    }
}

fn tally_shard(
    shard: &Arc<Shard>,
    filter: &Filter,
    group_by: Option<&Field>,
) -> Result<Tally, Refused> {
    let term = shard.term()?;
    let (mut tally, undecided) = filter.find(shard, &shard.index.read()).tally(group_by);
    for device in undecided {
        if let Some(view) =
            query::read_device(shard, device)?.filter(|view| filter.matches(shard, view))
        {
            tally.add(&view, group_by);
        }
    }
    shard.ensure_term(term)?;
    Ok(tally)
}
