//! The owner's part of questions about many devices.

use std::sync::Arc;

use umbel_core::ids::{DeviceId, ShardId};

use super::{LocalFleet, query};
use crate::{
    model::{Counts, Filter, Page, Refused},
    remote::{Answer, Find},
};

/// A page of devices that is not too large for a message.
pub(super) async fn devices(
    fleet: &LocalFleet,
    shards: Vec<ShardId>,
    filter: Filter,
    after: Option<DeviceId>,
    limit: usize,
) -> Answer {
    match fleet.devices_of(&shards, filter, after, limit).await {
        Ok(mut page) => {
            query::shorten(&mut page);
            Answer::Devices(page)
        },
        Err(why) => Answer::from_refusal(why),
    }
}

/// Likewise, of those that a query wants.
pub(super) async fn find(fleet: &LocalFleet, find: Find) -> Answer {
    let query = Some(find.query);
    let filter = Filter {
        query,
        ..find.filter
    };
    devices(fleet, find.shards, filter, find.after, find.limit as usize).await
}

/// Numbers of clients.
pub(super) fn counts(fleet: &LocalFleet, shards: &[ShardId]) -> Answer {
    match fleet.counts_of(shards) {
        Ok(counts) => Answer::Counts(counts),
        Err(why) => Answer::from_refusal(why),
    }
}

impl LocalFleet {
    /// Numbers of some shards of this node.
    pub(crate) fn counts_of(&self, shards: &[ShardId]) -> Result<Counts, Refused> {
        let shards = self.owned(shards)?;
        let mut counts = Counts {
            awake: self.common.awake.taken(),
            ..Counts::default()
        };
        for shard in &shards {
            for slot in shard.slots_after(None, usize::MAX) {
                if let Some((is_device, presence)) = slot.standing() {
                    let by = if is_device {
                        &mut counts.devices
                    } else {
                        &mut counts.apps
                    };
                    by.count(presence);
                }
            }
            counts.quarantined += shard.troubles.lock().quarantined_count();
        }
        Ok(counts)
    }

    /// A page of devices of some shards of this node.
    pub(crate) async fn devices_of(
        &self,
        shards: &[ShardId],
        filter: Filter,
        after: Option<DeviceId>,
        limit: usize,
    ) -> Result<Page, Refused> {
        let shards = self.owned(shards)?;
        let common = Arc::clone(&self.common);
        let read = move || {
            let terms: Vec<_> = shards.iter().map(|shard| shard.term()).collect();
            let page = query::devices(&common, &shards, &filter, after.as_ref(), limit)?;
            for (shard, term) in shards.iter().zip(terms) {
                shard.still(term?)?;
            }
            Ok(page)
        };
        tokio::task::spawn_blocking(read)
            .await
            .unwrap_or(Err(Refused::Stopping))
    }
}
