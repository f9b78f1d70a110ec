//! Reads of rollouts, limited to the caller's device scope.

use std::sync::Arc;

use umbel_actors::{
    Refused, RolloutProgress,
    rollouts::{ExecutionPage, Listing},
};
use umbel_core::{
    catalog::{Kind, Resource},
    ids::Name,
    query::Query,
    rollouts::Rollout,
};

use crate::{
    Services,
    access::{Scope, visibility},
    error::{self, ServiceError},
};

/// Keeps the rollouts that apply to a device in the scope.
pub async fn visible(
    services: &Services,
    scope: &Scope,
    mut rollouts: Vec<Arc<Rollout>>,
) -> Result<Vec<Arc<Rollout>>, Refused> {
    let hidden = visibility::hidden(services, scope, Kind::Rollout).await?;
    rollouts.retain(|rollout| !hidden.contains(&rollout.name));
    Ok(rollouts)
}

/// Like [`visible`], for the stored resources.
pub async fn resources(
    services: &Services,
    scope: &Scope,
) -> Result<Vec<(Name, Arc<Resource>)>, Refused> {
    let hidden = visibility::hidden(services, scope, Kind::Rollout).await?;
    Ok(services.catalog.read(|catalog| {
        catalog
            .list(Kind::Rollout, None)
            .filter(|(name, _)| !hidden.contains(name))
            .map(|(name, resource)| (name.clone(), Arc::clone(resource)))
            .collect()
    }))
}

/// Removes the named targets that are outside the scope.
pub async fn redact_targets(services: &Services, scope: &Scope, rollout: &mut Rollout) {
    let devices = &mut rollout.definition.targets.devices;
    let in_scope = scope.filter_items(services, Vec::from_iter(devices.clone()), |id| id.as_str());
    *devices = in_scope.await.into_iter().collect();
}

/// Returns one entry per rollout. Returns none if the scope is restricted or a shard is unavailable.
pub async fn progress(
    services: &Services,
    scope: &Scope,
    rollouts: &[&Rollout],
) -> Vec<RolloutProgress> {
    if !scope.is_unrestricted() || rollouts.is_empty() {
        return Vec::new();
    }
    let Ok(executions) = services.fleet.executions() else {
        return Vec::new();
    };
    executions.progress(rollouts).await.unwrap_or_default()
}

/// Lists the executions on the devices of a scope.
pub struct ExecutionReader {
    devices: Option<Query>,
}

impl ExecutionReader {
    pub fn new(scope: &Scope) -> Result<Self, ServiceError> {
        if scope.is_empty() {
            return Err(ServiceError::new(error::Kind::Forbidden)
                .with_detail("this request needs permission to read devices"));
        }
        Ok(Self {
            devices: scope.narrow_query(None),
        })
    }

    /// Replaces `listing.among` with the scope.
    pub async fn list(
        &self,
        services: &Services,
        mut listing: Listing,
    ) -> Result<ExecutionPage, Refused> {
        listing.among.clone_from(&self.devices);
        services.fleet.executions()?.list(listing).await
    }
}
