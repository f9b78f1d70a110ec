//! History erasure on any node.

use std::sync::Arc;

use parking_lot::RwLock;
use umbel_core::{
    ids::DeviceId,
    streams::{Erasure, ErasureLog, ErasurePage},
    time::Timestamp,
};

use super::{
    LOG_SHARD, owner,
    rpc::{AdvanceErasures, ClearDevice, ReadErasures, RecordErasure},
};
use crate::{
    fleet::LocalFleet,
    model::Refused,
    router::FleetRouter,
    rpc::{Target, route::Route},
    shard::Shard,
};

impl LocalFleet {
    /// Returns this node's copy of the erasure log. Take no other lock while you hold it.
    pub fn erasures(&self) -> &Arc<RwLock<ErasureLog>> {
        &self.common.erasures
    }

    pub fn owns_erasure_log(&self) -> bool {
        self.erasure_shard().is_ok_and(|shard| shard.is_owned())
    }

    /// Updates the copy from this node's replica, which may be stale. Fails without a replica.
    pub fn load_local_erasures(&self) -> Result<(), Refused> {
        if !self.common.ledger.hosts(LOG_SHARD) {
            return Err(Refused::Unavailable);
        }
        self.load_erasure_rows()
    }

    pub(super) fn load_erasure_rows(&self) -> Result<(), Refused> {
        let rows = self.erasure_shard()?.rows();
        while self.apply_erasures(owner::read(rows, self.erasure_position())?) {}
        Ok(())
    }

    pub(super) fn erasure_shard(&self) -> Result<&Arc<Shard>, Refused> {
        Target::Shard(LOG_SHARD)
            .shard(self)
            .ok_or(Refused::NotOwner)
    }

    fn erasure_position(&self) -> u64 {
        self.common.erasures.read().progress().recorded
    }

    /// Returns whether another page follows.
    fn apply_erasures(&self, page: ErasurePage) -> bool {
        let has_more = page.has_more;
        self.common.erasures.write().apply(page);
        has_more
    }
}

impl FleetRouter {
    /// Commits an erasure to the log.
    pub async fn record_erasure(
        &self,
        device: &DeviceId,
        cutoff: Timestamp,
    ) -> Result<Erasure, Refused> {
        let device = device.clone();
        Box::pin(self.0.call(RecordErasure { device, cutoff })).await
    }

    /// Deletes the latest values, the last heartbeat and the shadow history of an erased device.
    pub async fn clear_erased_device(&self, erasure: Erasure) -> Result<(), Refused> {
        Box::pin(self.0.call(ClearDevice { erasure })).await
    }

    /// Updates this node's copy of the log. Fails at once if the log has no owner.
    pub async fn refresh_erasures(&self) -> Result<(), Refused> {
        let fleet = self.local();
        if self.0.find_route(fleet.erasure_shard()?) == Route::Unavailable {
            return Err(Refused::Unavailable);
        }
        loop {
            let after = fleet.erasure_position();
            let page = Box::pin(self.0.call(ReadErasures { after })).await?;
            if !fleet.apply_erasures(page) {
                return Ok(());
            }
        }
    }

    /// Raises the positions of the log. One call deletes at most a page of expired entries.
    pub async fn advance_erasures(&self, purged: u64, expired: u64) -> Result<(), Refused> {
        Box::pin(self.0.call(AdvanceErasures { purged, expired })).await
    }
}
