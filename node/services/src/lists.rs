//! Searches and changes of enrollment lists, limited to the caller's device scope.

use std::collections::BTreeMap;

use umbel_actors::{
    Lists, Refused,
    lists::{Changed, Entry},
};
use umbel_core::{
    access::{Area, Verb},
    lists::ListId,
};

use crate::{
    access::{Principal, Scope},
    error::{Kind, ServiceError},
};

/// Requires a scope that covers every possible device of the site, even for reads. Otherwise
/// `type:door` would expose the lists of all sites.
pub fn check_site_scope(scope: &Scope, site: &str) -> Result<(), ServiceError> {
    if scope.0.covers_site(Verb::Write, site) {
        return Ok(());
    }
    let detail =
        "to access the lists of a site, your device scope must include all devices of that site";
    Err(ServiceError::new(Kind::Forbidden).with_detail(detail))
}

/// Requires a permission on all lists of a site.
pub fn authorize(principal: &Principal, verb: Verb, site: &str) -> Result<(), ServiceError> {
    check_site_scope(&principal.require(Area::Enrollments, verb)?, site)
}

/// Applies all changes atomically. `None` removes an entry, which needs the permission to delete.
pub async fn change(
    lists: &Lists,
    principal: &Principal,
    list: &ListId,
    entries: BTreeMap<String, Option<Entry>>,
) -> Result<Changed, ServiceError> {
    if entries.is_empty() || entries.values().any(Option::is_some) {
        authorize(principal, Verb::Write, &list.site)?;
    }
    if entries.values().any(Option::is_none) {
        authorize(principal, Verb::Delete, &list.site)?;
    }

    let result = lists.change(list, entries).await?;
    result.map_err(|limit| ServiceError::new(Kind::Conflict).with_detail(limit))
}

/// Finds the lists that contain an entry, at the sites that the scope covers completely.
pub async fn lists_with_entry(
    lists: &Lists,
    scope: &Scope,
    entry: &str,
) -> Result<Vec<ListId>, Refused> {
    let mut ids = lists.lists_with_entry(entry).await?;
    ids.retain(|list| scope.0.covers_site(Verb::Write, &list.site));
    Ok(ids)
}
