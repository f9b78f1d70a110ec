//! Diffs catalog resources around a request. Every node has them in memory, so handlers need not
//! describe these changes.

use axum::response::Response;
use umbel_core::{catalog::Kind, ids::Name, json::JsonObject};
use umbel_services::Services;

use super::Change;
use crate::{api::catalog::model::AnyResource, json::to_fields};

/// A resource with its secrets redacted.
pub(super) struct ResourceSnapshot {
    revision: u64,
    spec: JsonObject,
}

/// Returns the current state of a resource, if it exists.
pub(super) fn snapshot(services: &Services, kind: Kind, name: &str) -> Option<ResourceSnapshot> {
    let name = Name::parse(name).ok()?;
    let resource = services
        .catalog
        .read(|catalog| catalog.get(kind, &name).cloned());
    let resource = resource?;
    Some(ResourceSnapshot {
        revision: resource.revision,
        spec: to_fields(&AnyResource::new(kind, &name, &resource).spec),
    })
}

/// Adds the difference to the response's audit data.
pub(super) fn annotate_response(
    response: &mut Response,
    before: Option<&ResourceSnapshot>,
    after: Option<&ResourceSnapshot>,
) {
    let change = match (before, after) {
        (None, None) => return,
        (Some(before), None) => Change::deleted(&before.spec),
        (Some(before), Some(after)) if before.revision == after.revision => Change::Nothing,
        // A changed secret yields no visible difference but must still be audited.
        (Some(before), Some(after)) => match Change::replaced(Some(&before.spec), &after.spec) {
            Change::Nothing => return,
            change @ Change::Made(_) => change,
        },
        (None, Some(after)) => Change::created(&after.spec),
    };
    response.extensions_mut().insert(change);
}
