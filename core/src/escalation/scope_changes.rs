//! Changes of the catalog that alter which devices match a device scope.

use std::collections::BTreeSet;

use super::catalog_changes::{
    roles, rollout_record_patch, specs_before_and_after, unsaved_resource,
};
use crate::{
    access::Permissions,
    catalog::{Change, Verb},
    ids::Name,
    json::JsonObject,
    resource::{Catalog, Kind},
    users::token::Token,
};

/// Whether a change can move devices into a scope of the caller, or of the user of a calling token.
pub(super) fn can_widen_scope(caller: &Permissions, catalog: &Catalog, change: &Change) -> bool {
    let (before, after) = specs_before_and_after(catalog, change);
    if change.kind == Kind::Rollout {
        return rollout_record_patch(&after)
            .is_some_and(|patch| caller.is_scoped() || caller.owner_scope_depends_on(patch));
    }

    let changes_selectors = change.kind == Kind::Group && before.get("query") != after.get("query")
        || change.kind == Kind::Site
            && before.get("gps") != after.get("gps")
            && has_polygon_scope(catalog);
    changes_selectors
        && (caller.is_scoped()
            || is_restricted(caller, catalog, change)
                && changes_any_scope(catalog, &catalog_after(catalog, change, after)))
}

/// Whether the caller or its user has a device scope, including one that is unusable now.
pub(super) fn is_restricted(caller: &Permissions, catalog: &Catalog, change: &Change) -> bool {
    caller.can_gain_access()
        || roles_of_user(catalog, &change.caller)
            .is_some_and(|roles| has_unusable_role(catalog, &roles))
}

/// Whether one of the roles would add permissions if its device scope became usable.
pub(super) fn has_unusable_role(catalog: &Catalog, roles: &[Name]) -> bool {
    let permissions = Permissions::from_roles(catalog, roles);
    roles.iter().any(|name| {
        catalog.get(Kind::Role, name).is_some_and(|role| {
            Permissions::from_roles(catalog, std::slice::from_ref(name)) == Permissions::none()
                && !permissions.covers(&Permissions::listed_in_role(&role.fields()))
        })
    })
}

pub(super) fn catalog_after(catalog: &Catalog, change: &Change, spec: JsonObject) -> Catalog {
    let resource = (change.verb != Verb::Delete).then(|| unsaved_resource(spec));
    let mut changed = catalog.clone();
    changed.put(change.kind, &change.name, resource);
    changed
}

/// Checks the scopes of all accounts, because the caller may have created some of them.
fn changes_any_scope(before: &Catalog, after: &Catalog) -> bool {
    device_scopes(before).iter().any(|text| {
        let [old_scope, new_scope] = [before, after].map(|catalog| catalog.selector(text).ok());
        new_scope.is_some() && new_scope != old_scope
    })
}

fn roles_of_user(catalog: &Catalog, caller: &str) -> Option<Vec<Name>> {
    let user = match caller.strip_prefix("token:") {
        Some(name) => {
            Token::from_resource(catalog.get(Kind::Token, &Name::parse(name).ok()?)?)?.user
        },
        None => Name::parse(caller).ok()?,
    };
    Some(roles(&catalog.get(Kind::User, &user)?.fields()))
}

/// A polygon places a device without a position at its site.
pub(super) fn has_polygon_scope(catalog: &Catalog) -> bool {
    let scopes = device_scopes(catalog);
    scopes.iter().any(|text| {
        catalog
            .selector(text)
            .is_ok_and(|scope| scope.has_polygon())
    })
}

/// The queries of all roles and tokens.
fn device_scopes(catalog: &Catalog) -> BTreeSet<String> {
    let roles_and_tokens = catalog
        .list(Kind::Role, None)
        .chain(catalog.list(Kind::Token, None));
    roles_and_tokens
        .filter_map(|(_, resource)| Some(resource.fields().get("devices")?.as_str()?.to_owned()))
        .collect()
}
