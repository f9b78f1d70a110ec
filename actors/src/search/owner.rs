//! Owner side of device list and count requests.

use std::sync::Arc;

use umbel_core::ids::{DeviceId, ShardId};

use super::query;
use crate::{
    fleet::LocalFleet,
    model::{Counts, Filter, Page, Refused},
    shard::Shard,
};

impl LocalFleet {
    /// Counts the clients of local shards.
    pub(super) fn count_clients(&self, shards: &[ShardId]) -> Result<Counts, Refused> {
        let shards = self.require_owned_shards(shards)?;
        let mut counts = Counts {
            awake: self.common.awake_permits.permits_in_use(),
            ..Counts::default()
        };

        for shard in &shards {
            for slot in shard.slots_after(None, usize::MAX) {
                if let Some((is_device, presence)) = slot.census_bucket() {
                    let by_presence = if is_device {
                        &mut counts.devices
                    } else {
                        &mut counts.apps
                    };
                    by_presence.count(presence);
                }
            }
            counts.quarantined += shard.failures.lock().quarantined_count();
        }
        Ok(counts)
    }

    /// A page of devices of some shards of this node.
    pub(crate) async fn list_devices(
        &self,
        shards: &[ShardId],
        filter: Filter,
        after: Option<DeviceId>,
        limit: usize,
    ) -> Result<Page, Refused> {
        let common = Arc::clone(&self.common);
        let read = move |shards: &[Arc<Shard>]| {
            query::devices(&common, shards, &filter, after.as_ref(), limit)
        };
        let mut page = self.read_all(shards, read).await?;
        query::truncate_to_byte_limit(&mut page);
        Ok(page)
    }
}
