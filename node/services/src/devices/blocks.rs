//! Applies the block of a device to requests without its certificate.

use umbel_core::ids::DeviceId;

use crate::{
    Services,
    error::{Kind, ServiceError},
};

impl Services {
    /// Rejects a request for a blocked device. Only a certificate can show that it comes from new hardware.
    pub fn check_not_blocked(&self, device: &DeviceId) -> Result<(), ServiceError> {
        if !self.issuer.access.is_device_revoked(device) {
            return Ok(());
        }
        Err(ServiceError::new(Kind::Forbidden).with_detail(format!(
            "the device `{device}` is blocked: delete any API token of the old hardware, then run `umbel ctl device unblock {device}`"
        )))
    }
}
