//! What the catalog says to a change of a device: types are deprecated there, and some groups choose their devices themselves.

use bytes::Bytes;
use umbel_core::{device::Attributes, json::Members};

use super::super::body;
use crate::{port::Backend, problem::Problem};

/// Refuses what a device must not become.
pub(crate) fn admitted(
    backend: &dyn Backend,
    now: &Attributes,
    next: &Attributes,
) -> Result<(), Problem> {
    let admitted = backend.catalog().admits(now, next);
    admitted.map_err(|fault| {
        let pointer = format!("#{}", fault.pointer);
        Problem::invalid(pointer, "invalid", fault.detail)
    })
}

/// The same for a patch of what is said of a device.
pub(super) fn patch_admitted(
    backend: &dyn Backend,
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
        Ok(next) => admitted(backend, &now, &next),
        Err(_) => Ok(()),
    }
}
