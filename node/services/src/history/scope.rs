//! Limits the history that a caller may read or erase.
//!
//! History is keyed by device ID and outlives the device. A device scope is evaluated against the
//! current device, so it excludes the data of an earlier device with that ID. The same holds for a
//! device's own certificate.

use std::collections::BTreeSet;

use futures_util::future::try_join_all;
use umbel_actors::{DeviceView, Filter, Refused};
use umbel_core::{
    access::{Area, Verb},
    device::Presence,
    ids::DeviceId,
    time::Timestamp,
};
use umbel_history::{Devices, KeyRange, QueryResult, Target};

use crate::{
    Services,
    access::{Principal, Scope},
    error::ServiceError,
};

const LOOKUP_CONCURRENCY: usize = 32;

/// Reports a device outside the scope as not found.
pub async fn device_target(
    services: &Services,
    scope: &Scope,
    id: &DeviceId,
    is_own_device: bool,
) -> Result<Target, ServiceError> {
    let since = if scope.is_unrestricted() && !is_own_device {
        Timestamp::default()
    } else {
        let view = services.devices.find(scope, id).await?;
        let view = view.ok_or_else(|| ServiceError::not_found("device", id.as_str()))?;
        view.record.created_at
    };
    let device = id.as_str().to_owned();
    Ok(Target { device, since })
}

/// Converts devices that were listed with the same scope.
pub fn targets(devices: &[DeviceView], scope: &Scope) -> Vec<Target> {
    let targets = devices.iter().map(|device| Target {
        device: device.id.as_str().to_owned(),
        since: if scope.is_unrestricted() {
            Timestamp::default()
        } else {
            device.record.created_at
        },
    });
    targets.collect()
}

/// Removes the values of the devices that have left the scope, or lost their ID, since they were listed.
/// A check before the query could miss a move.
pub async fn retain_in_scope(
    services: &Services,
    scope: &Scope,
    devices: &[Target],
    result: &mut QueryResult,
) -> Result<(), Refused> {
    if scope.is_unrestricted() {
        return Ok(());
    }

    let mut device_indexes = BTreeSet::new();
    device_indexes.extend(result.samples.iter().map(|sample| sample.position.device));
    device_indexes.extend(result.buckets.iter().map(|bucket| bucket.device));
    let device_indexes = Vec::from_iter(device_indexes);

    let mut visible_indexes = BTreeSet::new();
    for batch in device_indexes.chunks(LOOKUP_CONCURRENCY) {
        let mut lookups = Vec::with_capacity(batch.len());
        for index in batch {
            lookups.push(is_in_scope(services, scope, devices.get(*index as usize)));
        }
        let outcomes = try_join_all(lookups).await?;
        for (index, is_visible) in batch.iter().zip(outcomes) {
            visible_indexes.extend(is_visible.then_some(*index));
        }
    }

    result
        .samples
        .retain(|sample| visible_indexes.contains(&sample.position.device));
    result
        .buckets
        .retain(|bucket| visible_indexes.contains(&bucket.device));
    Ok(())
}

async fn is_in_scope(
    services: &Services,
    scope: &Scope,
    target: Option<&Target>,
) -> Result<bool, Refused> {
    let Some(target) = target else {
        return Ok(false);
    };
    let Ok(id) = DeviceId::parse(&target.device) else {
        return Ok(false);
    };
    let device = services.devices.find(scope, &id).await?;
    Ok(device.is_some_and(|device| device.record.created_at == target.since))
}

/// A selection of all devices that does not list them.
pub struct WholeFleet {
    pub devices: Devices,
    /// The number of devices that are offline now.
    pub offline_count: u64,
}

/// Returns `None` if the scope or the filter can exclude a device.
pub async fn whole_fleet(
    services: &Services,
    scope: &Scope,
    filter: &Filter,
) -> Result<Option<WholeFleet>, Refused> {
    if !scope.is_unrestricted() || !selects_all(filter) {
        return Ok(None);
    }

    let offline_filter = Filter {
        presences: vec![Presence::Offline],
        ..Filter::default()
    };
    let response = services
        .devices
        .count_devices(scope, offline_filter, None)
        .await?;
    if !response.missing.is_empty() {
        return Err(Refused::Unavailable);
    }
    Ok(Some(WholeFleet {
        devices: Devices::Share(KeyRange::ALL),
        offline_count: response.tally.count,
    }))
}

fn selects_all(filter: &Filter) -> bool {
    let without_query = Filter {
        query: None,
        ..filter.clone()
    };
    let query = filter.query.as_ref();
    without_query == Filter::default() && query.is_none_or(|query| query.to_string() == "*")
}

/// Proof that the caller may erase the history of any ID.
#[derive(Clone, Copy, Debug)]
pub struct ErasureAccess(());

impl ErasureAccess {
    pub fn new(principal: &Principal) -> Result<Self, ServiceError> {
        let detail = "erasing history needs permission to delete all devices and all shadows, because it includes earlier devices with this ID";
        for area in [Area::Devices, Area::Shadows] {
            Scope(principal.permissions.scope(area, Verb::Delete)).require_fleet(detail)?;
        }
        Ok(Self(()))
    }
}
