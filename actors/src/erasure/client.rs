//! History erasure on any node.

use std::sync::{Arc, atomic::Ordering::SeqCst};

use parking_lot::RwLock;
use umbel_core::{
    ids::DeviceId,
    streams::{Erasure, ErasureLog, ErasurePage},
    time::Timestamp,
};

use super::{
    LOG_SHARD, owner,
    rpc::{AdvanceErasures, ClearDevice, MergeErasures, ReadErasures, RecordErasure},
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

    /// Returns whether the log may lack entries, because its rebuild has not finished.
    pub fn is_erasure_log_incomplete(&self) -> bool {
        self.common.erasure_rebuild.is_pending.load(SeqCst)
    }

    /// Updates the copy from this node's replica, which may be stale. Fails without a replica, and
    /// while the log is incomplete.
    pub fn load_local_erasures(&self) -> Result<(), Refused> {
        if !self.common.ledger.hosts(LOG_SHARD) {
            return Err(Refused::Unavailable);
        }
        self.load_erasure_rows()?;
        if self.is_erasure_log_incomplete() {
            return Err(Refused::Unavailable);
        }
        Ok(())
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

    pub(super) fn erasure_position(&self) -> u64 {
        self.common.erasures.read().progress().recorded
    }

    /// Returns whether another page follows.
    fn apply_erasures(&self, page: ErasurePage) -> bool {
        let has_more = page.has_more;
        if page.rollback.is_some() {
            self.common.erasure_rebuild.is_pending.store(true, SeqCst);
        }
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

    /// Finds the registered device whose profile accepts an unregistered ID as another spelling.
    pub async fn device_spelled_as(&self, id: &DeviceId) -> Result<Option<DeviceId>, Refused> {
        if self.device(id).await?.is_some() {
            return Ok(None);
        }

        let profiles: Vec<_> = self.local().profiles().iter().cloned().collect();
        for profile in profiles {
            if let Ok(canonical) = profile.device_id(id.as_str())
                && canonical != *id
                && let Some(view) = self.device(&canonical).await?
                && self
                    .local()
                    .profiles()
                    .for_device(&view.record.attributes)
                    .is_some_and(|assigned| assigned.name == profile.name)
            {
                return Ok(Some(canonical));
            }
        }
        Ok(None)
    }

    /// Commits a page of erasures from outside the log, with new numbers. Idempotent.
    pub async fn merge_erasures(&self, erasures: Vec<Erasure>) -> Result<(), Refused> {
        if erasures.is_empty() {
            return Ok(());
        }
        Box::pin(self.0.call(MergeErasures { erasures })).await
    }

    /// Deletes the latest values, the last heartbeat and the shadow history of an erased device.
    pub async fn clear_erased_device(&self, erasure: Erasure) -> Result<(), Refused> {
        Box::pin(self.0.call(ClearDevice { erasure })).await
    }

    /// Updates this node's copy of the log, and rebuilds the log after a repair or a restore. Fails
    /// at once if the log has no owner.
    pub async fn refresh_erasures(&self) -> Result<(), Refused> {
        let rebuild_state = &self.local().common.erasure_rebuild;
        if self.read_erasures().await?.is_some() {
            let _guard = rebuild_state.lock.lock().await;
            while let Some(rollback) = self.read_erasures().await? {
                Box::pin(self.rebuild_erasures(rollback)).await?;
            }
        }
        rebuild_state.is_pending.store(false, SeqCst);
        Ok(())
    }

    /// Returns [`ErasurePage::rollback`].
    pub(super) async fn read_erasures(&self) -> Result<Option<u64>, Refused> {
        let fleet = self.local();
        if self.0.find_route(fleet.erasure_shard()?) == Route::Unavailable {
            return Err(Refused::Unavailable);
        }
        loop {
            let after = fleet.erasure_position();
            let page = Box::pin(self.0.call(ReadErasures { after })).await?;
            let rollback = page.rollback;
            if !fleet.apply_erasures(page) {
                return Ok(rollback);
            }
        }
    }

    /// Raises the positions of the log. One call deletes at most a page of expired entries.
    pub async fn advance_erasures(
        &self,
        purged_position: u64,
        expired_position: u64,
    ) -> Result<(), Refused> {
        Box::pin(self.0.call(AdvanceErasures {
            purged: purged_position,
            expired: expired_position,
        }))
        .await
    }
}
