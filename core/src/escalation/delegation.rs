//! A caller cannot move devices into its own scope, so it cannot give that ability to another account.

use std::{collections::BTreeSet, sync::Arc};

use super::{
    catalog_changes::{roles, specs_before_and_after},
    scope_changes::{catalog_after, has_polygon_scope, has_unusable_role, is_restricted},
};
use crate::{
    access::{AccessScope, Area, Permissions, Selector, Verb},
    catalog::Change,
    ids::Name,
    resource::{Catalog, Kind},
    users::Token,
};

/// The fields with which a caller can take control of a user or a token.
const CREDENTIAL_FIELDS: [&str; 5] = ["password", "issuer", "subject", "secret", "signing_key"];

/// The inputs of the permissions of a user or a token.
#[derive(Clone, Default, PartialEq, Eq, PartialOrd, Ord)]
struct Account {
    user_roles: Vec<Name>,
    token_roles: Vec<Name>,
    token_scope: Option<String>,
}

impl Account {
    fn load(catalog: &Catalog, kind: Kind, name: &Name) -> Option<Self> {
        let resource = catalog.get(kind, name)?;
        if kind == Kind::User {
            return Some(Self {
                user_roles: roles(&resource.fields()),
                ..Self::default()
            });
        }

        let token = Token::from_resource(resource)?;
        Some(Self {
            user_roles: Self::load(catalog, Kind::User, &token.user)?.user_roles,
            token_roles: token.roles,
            token_scope: token.devices,
        })
    }

    fn can_widen_scope_of(&self, catalog: &Catalog, caller: &Permissions) -> bool {
        let permissions = Permissions::for_token(
            catalog,
            &Arc::new(Permissions::from_roles(catalog, &self.user_roles)),
            &self.token_roles,
            self.token_scope.as_deref(),
        );

        let can_write =
            |kind| permissions.scope(Area::Catalog(kind), Verb::Write) == AccessScope::Everything;
        let can_change_selectors = !permissions.can_gain_access()
            && !has_unusable_role(catalog, &self.user_roles)
            && (can_write(Kind::Group) || can_write(Kind::Site) && has_polygon_scope(catalog));
        can_change_selectors
            || caller
                .protected_scopes()
                .any(|(_, scope)| can_move_devices_into(&permissions, scope))
    }
}

/// Returns a user or a token through which the caller could widen its scope after the change.
pub(super) fn account_that_widens_scope<'a>(
    caller: &Permissions,
    catalog: &'a Catalog,
    change: &'a Change,
) -> Option<(Kind, &'a Name)> {
    if !matches!(change.kind, Kind::User | Kind::Token | Kind::Role)
        || !is_restricted(caller, catalog, change)
    {
        return None;
    }

    let (old_spec, new_spec) = specs_before_and_after(catalog, change);
    let sets_credentials = CREDENTIAL_FIELDS
        .iter()
        .any(|field| old_spec.get(field) != new_spec.get(field));
    let changed = catalog_after(catalog, change, new_spec);

    // Many accounts have the same roles.
    let mut checked = BTreeSet::new();
    let mut accounts = affected_accounts(catalog, change).into_iter();
    accounts.find(|&(kind, name)| {
        let before = Account::load(catalog, kind, name).filter(|_| !sets_credentials);
        let after = Account::load(&changed, kind, name);
        checked.insert((before.clone(), after.clone()))
            && after.is_some_and(|account| account.can_widen_scope_of(&changed, caller))
            && !before.is_some_and(|account| account.can_widen_scope_of(catalog, caller))
    })
}

/// A token depends on a role directly, or through its user.
fn affected_accounts<'a>(catalog: &'a Catalog, change: &'a Change) -> Vec<(Kind, &'a Name)> {
    let mut accounts = vec![(change.kind, &change.name)];
    for (kind, name) in catalog.required_by(change.kind, &change.name) {
        accounts.push((kind, name));
        accounts.extend(catalog.required_by(kind, name));
    }
    accounts.retain(|(kind, _)| matches!(kind, Kind::User | Kind::Token));
    accounts
}

fn can_move_devices_into(permissions: &Permissions, scope: &Selector) -> bool {
    let scope = scope.tree();
    let can_cross_boundary = match permissions.scope(Area::Devices, Verb::Write) {
        AccessScope::Nothing => false,
        AccessScope::Everything => true,
        AccessScope::Devices(writable) => {
            !writable.tree().implies(scope) && !scope.contradicts(writable.tree())
        },
    };

    can_cross_boundary
        && !scope.reads_only_id()
        && !permissions
            .protected_scopes()
            .any(|(_, own)| own.tree().implies(scope) && scope.implies(own.tree()))
}
