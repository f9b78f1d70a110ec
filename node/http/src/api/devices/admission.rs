//! Validates device changes against the catalog, which has deprecated types and dynamic groups.

use bytes::Bytes;
use umbel_core::{device::Attributes, json::JsonObject};
use umbel_services::{Services, devices::validate_attributes};

use super::super::body;
use crate::problem::Problem;

/// Validates a patch of a device's attributes.
pub(super) fn validate_patch(
    services: &Services,
    said: &JsonObject,
    patch: &JsonObject,
) -> Result<(), Problem> {
    if ["type", "groups"]
        .iter()
        .all(|name| patch.get(name).is_none())
    {
        return Ok(());
    }
    let patched = |from: &Attributes, patch: &JsonObject| {
        let patch = Bytes::from(body::text(patch.clone()));
        from.patched(&patch)
    };
    // The registry reports malformed patches.
    let Ok(now) = patched(&Attributes::default(), said) else {
        return Ok(());
    };
    match patched(&now, patch) {
        Ok(next) => Ok(validate_attributes(services, &now, &next)?),
        Err(_) => Ok(()),
    }
}
