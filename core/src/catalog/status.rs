//! The status that the cluster stores inside a resource. It is neither displayed nor accepted as
//! part of the spec.

use super::change::Change;
use crate::{
    configurations,
    json::JsonObject,
    resource::{Catalog, ChangeError, Kind, STATUS_FIELD},
    rollouts,
    sinks::Sink,
    time::Timestamp,
};

impl Kind {
    pub(super) const fn has_status(self) -> bool {
        matches!(
            self,
            Self::Configuration | Self::Rollout | Self::Sink | Self::User | Self::Token
        )
    }
}

/// Adds the status to a spec that was checked.
pub(super) fn attach(
    catalog: &Catalog,
    change: &Change,
    new_spec: &mut JsonObject,
    revision: u64,
    now: Timestamp,
) -> Result<(), ChangeError> {
    if change.kind == Kind::Rollout {
        let status = rollouts::spec::status(
            catalog,
            &change.name,
            &change.caller,
            new_spec,
            revision,
            now,
        )?;
        new_spec.insert(STATUS_FIELD, status);
    } else if change.kind == Kind::Sink {
        let current = catalog.get(change.kind, &change.name);
        let creation_revision =
            current.map_or(revision, |current| Sink::creation_revision(current));
        new_spec.insert(STATUS_FIELD, creation_revision.into());
    } else if change.kind == Kind::Configuration {
        let current = catalog.get(change.kind, &change.name);
        if let Some(status) =
            configurations::spec::status(current.map(AsRef::as_ref), new_spec, revision)
        {
            new_spec.insert(STATUS_FIELD, status);
        }
    } else if matches!(change.kind, Kind::User | Kind::Token)
        && let Some(current) = catalog.get(change.kind, &change.name)
        && let Some(creation_revision) = current.fields().remove(STATUS_FIELD)
    {
        new_spec.insert(STATUS_FIELD, creation_revision);
    }
    Ok(())
}
