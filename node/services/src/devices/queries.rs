//! Reads of the registry, limited to the caller's device scope.

use umbel_actors::{
    ClusterTally, ConfigurationProgress, DeviceView, Filter, Page, Quarantined, Refused,
    SortedPage, caller, ports::BoxFuture,
};
use umbel_core::{
    changes::history::History,
    ids::{DeviceId, ShardId},
    index::{DeviceMap, MapView, Sort, SortKey},
    shadow::ShadowKind,
};

use super::DeviceService;
use crate::{access::Scope, error::ServiceError};

impl DeviceService {
    /// Returns `None` for a device outside the scope, as for one that does not exist.
    pub fn find<'a>(
        &'a self,
        scope: &'a Scope,
        id: &'a DeviceId,
    ) -> BoxFuture<'a, Result<Option<DeviceView>, Refused>> {
        Box::pin(async move {
            let device = self.get(id).await?;
            Ok(device.filter(|device| scope.contains(device)))
        })
    }

    /// Returns a page ordered by ID.
    pub fn list(
        &self,
        scope: &Scope,
        filter: Filter,
        after: Option<DeviceId>,
        limit: usize,
    ) -> BoxFuture<'_, Result<Page, Refused>> {
        let scope = scope.clone();
        Box::pin(async move {
            let filter = scope.narrow(filter);
            let mut page = self.router.devices(filter, after, limit).await?;
            page.devices.retain(|device| scope.contains(device));
            Ok(page)
        })
    }

    /// Returns a page in the given order, or `None` if a node's release cannot sort.
    pub fn list_sorted<'a>(
        &'a self,
        scope: &'a Scope,
        filter: Filter,
        sort: Sort,
        after: Option<SortKey>,
        limit: usize,
    ) -> BoxFuture<'a, Result<Option<SortedPage>, Refused>> {
        Box::pin(async move {
            let filter = scope.narrow(filter);
            let mut page = self
                .router
                .sorted_devices(filter, sort, after, limit)
                .await?;
            if let Some(page) = &mut page {
                page.devices.retain(|(_, device)| scope.contains(device));
            }
            Ok(page)
        })
    }

    /// Counts the matching devices, optionally grouped by the field `by`.
    pub fn count_devices(
        &self,
        scope: &Scope,
        filter: Filter,
        by: Option<String>,
    ) -> BoxFuture<'_, Result<ClusterTally, Refused>> {
        Box::pin(self.count_with_dynamic_groups(scope.narrow(filter), by))
    }

    /// Returns the map of the matching devices, and the shards that did not respond.
    pub fn map(
        &self,
        scope: &Scope,
        filter: Filter,
        view: MapView,
    ) -> BoxFuture<'_, Result<(DeviceMap, Vec<ShardId>), Refused>> {
        Box::pin(self.router.map(scope.narrow(filter), view))
    }

    pub fn quarantined<'a>(
        &'a self,
        scope: &'a Scope,
    ) -> BoxFuture<'a, Result<Vec<Quarantined>, Refused>> {
        Box::pin(async move {
            let all = self.router.quarantined().await?;
            Ok(scope
                .filter_by_device(&self.router, all, |entry| entry.device.as_str())
                .await)
        })
    }

    /// Rejects a caller with a device scope.
    pub fn configuration_progress<'a>(
        &'a self,
        scope: &'a Scope,
    ) -> BoxFuture<'a, Result<ConfigurationProgress, ServiceError>> {
        Box::pin(async move {
            scope.require_unrestricted("these counts")?;
            Ok(self.router.configuration_progress().await?)
        })
    }

    /// Returns the changes since the device entered the scope, or `None` before release 0.4.
    pub fn shadow_history<'a>(
        &'a self,
        scope: &'a Scope,
        id: &'a DeviceId,
        kind: ShadowKind,
    ) -> BoxFuture<'a, Result<Option<History>, Refused>> {
        Box::pin(async move {
            let mut history = self.router.shadow_history(id, kind).await?;
            if let Some(history) = &mut history {
                history.restrict(&id.clone().into(), &scope.0, caller::author().as_ref());
            }
            Ok(history)
        })
    }
}
