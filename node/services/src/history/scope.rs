//! Limits the history that a caller may read or erase.
//!
//! History is keyed by device ID and outlives the device. A device scope is evaluated against the
//! current device, so it excludes the data of an earlier device with that ID. The same holds for a
//! device's own certificate.

use umbel_actors::DeviceView;
use umbel_core::{
    access::{Area, Verb},
    ids::DeviceId,
    time::Timestamp,
};
use umbel_history::Target;

use crate::{
    Services,
    access::{Principal, Scope},
    error::ServiceError,
};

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
