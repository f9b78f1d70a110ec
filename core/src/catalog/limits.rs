//! The limits on the size and the number of resources.

use crate::{
    artifacts,
    groups::{self, Group},
    ids::Name,
    policy::NO_PERMISSIONS_POLICY,
    resource::{
        BYTES_MAX, Catalog, ChangeError, Kind, RESOURCES_MAX, Resource, SPEC_BYTES_MAX,
        resource_bytes,
    },
    streams,
    users::{Token, token},
};

/// Room above the catalog's limits for the resources that [`has_reserve`] names.
const RESERVED_RESOURCES: usize = 5_000;
const RESERVED_BYTES: usize = 8 << 20;

/// Administrators need these to log in, and to grant or withdraw access.
fn has_reserve(kind: Kind, name: &Name) -> bool {
    matches!(kind, Kind::User | Kind::Role | Kind::Token | Kind::Session)
        || kind == Kind::Policy && name.as_str() == NO_PERMISSIONS_POLICY
}

/// Rejects a resource that would exceed a limit.
pub(super) fn check(
    catalog: &Catalog,
    kind: Kind,
    name: &Name,
    resource: &Resource,
) -> Result<(), ChangeError> {
    let spec_bytes = resource.spec.len();
    if spec_bytes > SPEC_BYTES_MAX {
        let max = SPEC_BYTES_MAX;
        return Err(ChangeError::TooLarge {
            bytes: spec_bytes,
            max,
        });
    }

    let existing = catalog.get_stored(kind, name);
    check_artifact(catalog, kind, name, resource)?;
    if existing.is_none()
        && kind == Kind::Token
        && let Some(token) = Token::from_resource(resource)
        && token::count(catalog, &token.user) >= token::PER_USER_MAX
    {
        return Err(full("tokens per user", token::PER_USER_MAX));
    }

    if let (None, Some(limit)) = (existing, kind.max_count())
        && catalog.list(kind, None).count() >= limit
    {
        return Err(full(kind.plural(), limit));
    }
    if existing.is_none() && kind == Kind::Sink && catalog.is_at_sink_limit() {
        return Err(full("sinks", crate::quota::SINKS_MAX));
    }
    let count_streams = || catalog.list(Kind::Stream, None).count();
    if existing.is_none() && kind == Kind::Stream && count_streams() >= streams::spec::STREAMS_MAX {
        return Err(full("streams", streams::spec::STREAMS_MAX));
    }

    let has_query =
        |group: &Resource| kind == Kind::Group && Group::from_resource(group).query.is_some();
    if has_query(resource)
        && !existing.is_some_and(|existing| has_query(existing))
        && catalog.groups_with_query().count() >= groups::spec::DYNAMIC_GROUPS_MAX
    {
        return Err(full(
            "groups with a query",
            groups::spec::DYNAMIC_GROUPS_MAX,
        ));
    }

    check_totals(catalog, kind, name, resource)
}

fn check_totals(
    catalog: &Catalog,
    kind: Kind,
    name: &Name,
    resource: &Resource,
) -> Result<(), ChangeError> {
    let (resources_max, bytes_max) = if has_reserve(kind, name) {
        (
            RESOURCES_MAX + RESERVED_RESOURCES,
            BYTES_MAX + RESERVED_BYTES,
        )
    } else {
        (RESOURCES_MAX, BYTES_MAX)
    };

    let existing = catalog.get_stored(kind, name);
    if existing.is_none() && catalog.len() >= resources_max {
        return Err(full("resources", resources_max));
    }

    let freed_bytes = existing.map_or(0, |existing| resource_bytes(name, existing));
    let new_total_bytes = catalog.bytes() - freed_bytes + resource_bytes(name, resource);
    // Shrinking a resource is always allowed.
    if new_total_bytes > bytes_max && new_total_bytes > catalog.bytes() {
        return Err(full("bytes", bytes_max));
    }
    Ok(())
}

fn full(limit_name: &'static str, max: usize) -> ChangeError {
    ChangeError::Full {
        subject: limit_name.into(),
        max,
    }
}

fn check_artifact(
    catalog: &Catalog,
    kind: Kind,
    name: &Name,
    resource: &Resource,
) -> Result<(), ChangeError> {
    if kind == Kind::Artifact && catalog.get(kind, name).is_none() {
        return catalog.check_new_artifact(name, resource);
    }
    artifacts::check_unchanged(catalog, kind, name, resource)
}
