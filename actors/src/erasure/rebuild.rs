//! Rebuild of the erasure log after a repair or a restore, which can lose its entries.
//!
//! The markers in the devices' shards have every erasure that is not purged. A device's shard can be
//! lost together with the log, so the nodes' copies of the log are a second source. All steps are
//! idempotent, and any node can run them.

use std::sync::atomic::AtomicBool;

use tokio::sync::Mutex;
use umbel_core::{ids::ShardId, streams::Erasure};

use super::{
    LOG_SHARD,
    owner::PAGE,
    rpc::{FinishRebuild, ReadSource, Source, StoreMarkers},
};
use crate::{fleet::LocalFleet, model::Refused, router::FleetRouter};

#[derive(Default)]
pub(crate) struct RebuildState {
    /// Concurrent queries share one rebuild.
    pub(super) lock: Mutex<()>,
    /// Only a response of the owner clears this, because a replica can be older than the repair.
    pub(super) is_pending: AtomicBool,
}

impl LocalFleet {
    /// Returns a page of this node's copy of the log.
    pub(super) fn unpurged_erasures(&self, after: u64) -> Vec<Erasure> {
        let log = self.erasures().read();
        let after = after.max(log.progress().purged);
        log.after(after).take(PAGE).cloned().collect()
    }
}

impl FleetRouter {
    /// While the log is unavailable, stores this node's unpurged erasures as markers in an available
    /// shard. They then survive a restart of the nodes, and are part of a partial backup.
    pub async fn preserve_erasures(&self) -> Result<(), Refused> {
        let fleet = self.local();
        if let Err(error) = fleet.load_local_erasures() {
            tracing::debug!(%error, "this node has the erasure log only in memory");
        }
        if fleet.unpurged_erasures(0).is_empty() || self.read_erasures().await == Ok(None) {
            return Ok(());
        }

        let unreachable = self.0.unreachable_shards();
        for shard in fleet.shard_ids() {
            let is_candidate = shard != LOG_SHARD && !unreachable.contains(&shard);
            if is_candidate && self.store_markers(shard).await.is_ok() {
                return Ok(());
            }
        }
        Err(Refused::Unavailable)
    }

    async fn store_markers(&self, shard: ShardId) -> Result<(), Refused> {
        let fleet = self.local();
        let mut after = 0;
        loop {
            let mut erasures = fleet.unpurged_erasures(after);
            let Some(last) = erasures.last() else {
                return Ok(());
            };
            after = last.number;
            // In the device's own shard, a marker means that the device is cleared.
            erasures.retain(|erasure| fleet.shard_of_key(erasure.device.as_str()).id != shard);
            Box::pin(self.0.call(StoreMarkers { shard, erasures })).await?;
        }
    }

    pub(super) async fn rebuild_erasures(&self, rollback: u64) -> Result<(), Refused> {
        let mut ownerless = Vec::new();
        let shards_by_owner = self
            .0
            .group_by_owner(&self.local().shard_ids(), &mut ownerless);
        if !ownerless.is_empty() {
            return Err(Refused::Unavailable);
        }

        for shards in shards_by_owner.into_values() {
            if let Some(&shard) = shards.first() {
                self.merge_source(shard, Source::Memory).await?;
            }
            for shard in shards {
                self.merge_source(shard, Source::Markers).await?;
            }
        }

        Box::pin(self.0.call(FinishRebuild { rollback })).await?;
        tracing::info!("rebuilt the erasure log after a repair or a restore");
        Ok(())
    }

    async fn merge_source(&self, shard: ShardId, source: Source) -> Result<(), Refused> {
        let expired_position = self.local().erasures().read().progress().expired;
        let mut after = None;
        loop {
            let mut page = Box::pin(self.0.call(ReadSource {
                shard,
                source,
                after,
            }))
            .await?;
            after = page.get(PAGE - 1).cloned();
            page.retain(|erasure| erasure.number > expired_position);
            self.merge_erasures(page).await?;
            if after.is_none() {
                return Ok(());
            }
        }
    }
}
