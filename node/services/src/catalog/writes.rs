//! Changes of the catalog on behalf of an API caller.

use std::collections::BTreeSet;

use serde_json::json;
use umbel_core::{
    access::Permissions,
    catalog::{Change, Conditions, Kind, RevisionMatch, Verb},
    escalation::Grant,
    ids::Name,
};

use super::{PreparedChange, Refused};
use crate::{
    Services,
    access::{FleetScope, Grantor, Principal},
    devices::registry_events::change_catalog,
};

/// Authorizes and validates a change, and hashes its secrets.
pub async fn prepare(
    services: &Services,
    permissions: &Permissions,
    change: Change,
) -> Result<PreparedChange, Refused> {
    Grantor::new(services, permissions)
        .check_change(&change)
        .await?;
    services.catalog.prepare(change).await
}

/// Like [`prepare`], for a resource that is tested but not stored.
pub async fn prepare_test(
    services: &Services,
    permissions: &Permissions,
    change: Change,
) -> Result<PreparedChange, Refused> {
    Grantor::new(services, permissions).check(Grant::Test(&change))?;
    services.catalog.prepare(change).await
}

/// Commits a change unless it grants more than the caller has. Returns the new revision.
pub async fn commit(
    services: &Services,
    principal: &Principal,
    change: Change,
) -> Result<u64, Refused> {
    let prepared = prepare(services, &principal.permissions, change).await?;
    let outcome = change_catalog(services, &principal.permissions, prepared.change).await?;
    Ok(outcome.revision())
}

/// Replaces the policies of a group that is at `revision`. A group can contain any device, so the
/// caller needs an unrestricted permission to write certificates.
pub async fn set_group_policies(
    services: &Services,
    principal: &Principal,
    _certificate_scope: FleetScope,
    group: &Name,
    policies: &BTreeSet<&Name>,
    revision: u64,
) -> Result<u64, Refused> {
    let patch = json!({ "policies": Some(policies).filter(|all| !all.is_empty()) });
    let change = Change {
        kind: Kind::Group,
        name: group.clone(),
        verb: Verb::Merge(patch.to_string()),
        conditions: Conditions {
            if_match: Some(RevisionMatch::OneOf(vec![revision])),
            if_none_match: None,
        },
        caller: principal.name.as_ref().to_owned(),
    };
    commit(services, principal, change).await
}
