//! Changes of the catalog that alter which devices match a device scope.

use super::catalog_changes::{
    roles, rollout_record_patch, specs_before_and_after, unsaved_resource,
};
use crate::{
    access::Permissions,
    catalog::Change,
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

    let is_changed = |kind, field| change.kind == kind && before.get(field) != after.get(field);
    if is_changed(Kind::Group, "query") {
        return caller.is_scoped() || widens_roles_of_user(catalog, change, after);
    }

    // A polygon places a device without a position at its site.
    let mut scopes = caller.protected_scopes();
    is_changed(Kind::Site, "gps")
        && (caller.is_scoped() && scopes.any(|(_, scope)| scope.has_polygon())
            || widens_roles_of_user(catalog, change, after))
}

/// Finds the scopes that the caller's permissions lack: those that a token omits, and unusable ones.
fn widens_roles_of_user(catalog: &Catalog, change: &Change, spec: JsonObject) -> bool {
    let roles = roles_of_user(catalog, &change.caller).unwrap_or_default();
    let mut changed = catalog.clone();
    changed.put(change.kind, &change.name, Some(unsaved_resource(spec)));
    !Permissions::from_roles(catalog, &roles).covers(&Permissions::from_roles(&changed, &roles))
}

pub(super) fn roles_of_user(catalog: &Catalog, caller: &str) -> Option<Vec<Name>> {
    let user = match caller.strip_prefix("token:") {
        Some(name) => {
            Token::from_resource(catalog.get(Kind::Token, &Name::parse(name).ok()?)?)?.user
        },
        None => Name::parse(caller).ok()?,
    };
    Some(roles(&catalog.get(Kind::User, &user)?.fields()))
}
