//! Resources of the catalog before and after a request: every node has them in memory, so no handler has to say what it did.

use axum::response::Response;
use umbel_core::{catalog::Kind, ids::Name, json::Members};
use umbel_services::Services;

use super::Change;
use crate::{api::catalog::model::AnyResource, json::members};

/// A resource as somebody who may read it is shown it: without its secrets.
pub(super) struct Seen {
    revision: u64,
    spec: Members,
}

/// The resource of this name now, if there is one.
pub(super) fn look(services: &Services, kind: Kind, name: &str) -> Option<Seen> {
    let name = Name::parse(name).ok()?;
    let found = services
        .catalog
        .read(|catalog| catalog.get(kind, &name).cloned());
    let found = found?;
    Some(Seen {
        revision: found.revision,
        spec: members(&AnyResource::new(kind, &name, &found).spec),
    })
}

/// Says in an answer what it changed.
pub(super) fn tell(answer: &mut Response, before: Option<&Seen>, after: Option<&Seen>) {
    let change = match (before, after) {
        (None, None) => return,
        (Some(before), None) => Change::deleted(&before.spec),
        (Some(before), Some(after)) if before.revision == after.revision => Change::Nothing,
        // Of a secret that changed nothing is shown, and it changed all the same.
        (Some(before), Some(after)) => match Change::replaced(Some(&before.spec), &after.spec) {
            Change::Nothing => return,
            change @ Change::Made(_) => change,
        },
        (None, Some(after)) => Change::created(&after.spec),
    };
    answer.extensions_mut().insert(change);
}
