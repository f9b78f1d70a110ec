//! Validates device changes against the catalog, which has deprecated types and dynamic groups.

use bytes::Bytes;
use umbel_core::{device::Attributes, json::JsonObject};
use umbel_services::{Services, devices::validate_attributes};

use super::super::body;
use crate::problem::Problem;

/// Validates a patch of a device's attributes.
pub(super) fn validate_patch(
    services: &Services,
    current_fields: &JsonObject,
    patch: &JsonObject,
) -> Result<(), Problem> {
    if ["type", "groups"]
        .iter()
        .all(|name| patch.get(name).is_none())
    {
        return Ok(());
    }

    let apply_patch = |base: &Attributes, patch: &JsonObject| {
        let patch = Bytes::from(body::text(patch.clone()));
        base.patched(&patch)
    };
    // The registry reports malformed patches.
    let Ok(current) = apply_patch(&Attributes::default(), current_fields) else {
        return Ok(());
    };
    match apply_patch(&current, patch) {
        Ok(updated) => Ok(validate_attributes(services, &current, &updated)?),
        Err(_) => Ok(()),
    }
}
