//! The limits on the size and the number of resources.

use crate::{
    groups::{self, Group},
    ids::Name,
    resource::{
        BYTES_MAX, Catalog, Kind, RESOURCES_MAX, Rejected, Resource, SPEC_BYTES_MAX, weight,
    },
    streams,
    users::{Token, token},
};

/// Rejects a resource that would exceed a limit.
pub(super) fn check(
    catalog: &Catalog,
    kind: Kind,
    name: &Name,
    resource: &Resource,
) -> Result<(), Rejected> {
    let bytes = resource.spec.len();
    if bytes > SPEC_BYTES_MAX {
        let max = SPEC_BYTES_MAX;
        return Err(Rejected::TooLarge { bytes, max });
    }
    let full = |what: &'static str, max| Rejected::Full {
        what: what.into(),
        max,
    };
    let before = catalog.made(kind, name);
    if before.is_none() && catalog.len() >= RESOURCES_MAX {
        return Err(full("resources", RESOURCES_MAX));
    }
    if before.is_none()
        && kind == Kind::Token
        && let Some(token) = Token::of(resource)
        && token::count(catalog, &token.user) >= token::OF_A_USER_MAX
    {
        return Err(full("tokens per user", token::OF_A_USER_MAX));
    }
    if let (None, Some(most)) = (before, kind.most())
        && catalog.list(kind, None).count() >= most
    {
        return Err(full(kind.plural(), most));
    }
    if before.is_none() && kind == Kind::Sink && catalog.is_full_of_sinks() {
        return Err(full("sinks", crate::quota::SINKS_MAX));
    }
    let streams = || catalog.list(Kind::Stream, None).count();
    if before.is_none() && kind == Kind::Stream && streams() >= streams::spec::ALL_MAX {
        return Err(full("streams", streams::spec::ALL_MAX));
    }
    let has_query = |group: &Resource| kind == Kind::Group && Group::of(group).query.is_some();
    if has_query(resource)
        && !before.is_some_and(|before| has_query(before))
        && catalog.groups_with_query().count() >= groups::spec::WITH_QUERY_MAX
    {
        return Err(full("groups with a query", groups::spec::WITH_QUERY_MAX));
    }
    let freed = before.map_or(0, |before| weight(name, before));
    let bytes = catalog.bytes() - freed + weight(name, resource);
    // Who makes something smaller is never in the way.
    if bytes > BYTES_MAX && bytes > catalog.bytes() {
        return Err(full("bytes", BYTES_MAX));
    }
    Ok(())
}
