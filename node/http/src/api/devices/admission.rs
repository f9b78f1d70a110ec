//! What the catalog says to a change of a device: types are deprecated there, and some groups choose their devices themselves.

use bytes::Bytes;
use umbel_core::{device::Attributes, json::Members};
use umbel_services::{Services, devices::admitted};

use super::super::body;
use crate::problem::Problem;

/// The same for a patch of what is said of a device.
pub(super) fn patch_admitted(
    services: &Services,
    said: &Members,
    patch: &Members,
) -> Result<(), Problem> {
    if ["type", "groups"]
        .iter()
        .all(|name| patch.get(name).is_none())
    {
        return Ok(());
    }
    let patched = |from: &Attributes, patch: &Members| {
        let patch = Bytes::from(body::text(patch.clone()));
        from.patched(&patch)
    };
    // The registry refuses what is no patch, and says why.
    let Ok(now) = patched(&Attributes::default(), said) else {
        return Ok(());
    };
    match patched(&now, patch) {
        Ok(next) => Ok(admitted(services, &now, &next)?),
        Err(_) => Ok(()),
    }
}
