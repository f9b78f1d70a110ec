//! What the cluster keeps in a resource beside what people said. It is neither shown nor applied as a part of the spec.

use super::change::Change;
use crate::{
    configurations,
    json::Members,
    resource::{Catalog, Kind, Rejected, STATUS},
    rollouts,
    sinks::Sink,
    time::Timestamp,
};

impl Kind {
    pub(super) const fn has_status(self) -> bool {
        matches!(self, Self::Configuration | Self::Rollout | Self::Sink)
    }
}

/// Adds the status to a spec that was checked.
pub(super) fn attach(
    catalog: &Catalog,
    change: &Change,
    wanted: &mut Members,
    (revision, now): (u64, Timestamp),
) -> Result<(), Rejected> {
    if change.kind == Kind::Rollout {
        let status =
            rollouts::spec::status(catalog, (&change.name, &change.by), wanted, (revision, now))?;
        wanted.insert(STATUS, status);
    } else if change.kind == Kind::Sink {
        let current = catalog.get(change.kind, &change.name);
        let created = current.map_or(revision, |current| Sink::created(current));
        wanted.insert(STATUS, created.into());
    } else if change.kind == Kind::Configuration {
        let current = catalog.get(change.kind, &change.name);
        if let Some(status) =
            configurations::spec::status(current.map(AsRef::as_ref), wanted, revision)
        {
            wanted.insert(STATUS, status);
        }
    }
    Ok(())
}
