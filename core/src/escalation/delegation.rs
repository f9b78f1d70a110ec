//! A caller cannot move devices into its own scope, so it cannot give that ability to another account.

use std::{collections::BTreeSet, sync::Arc};

use super::{
    catalog_changes::{roles, specs_before_and_after, unsaved_resource},
    scope_changes::roles_of_user,
};
use crate::{
    access::{AccessScope, Area, Permissions, Selector, Verb},
    catalog::{self, Change},
    ids::Name,
    json::{Json, JsonObject},
    resource::{Catalog, Kind, Spec},
    users::Token,
};

/// The inputs of the permissions of a user or a token.
#[derive(Clone, Default, PartialEq, Eq, PartialOrd, Ord)]
struct Account {
    user_roles: Vec<Name>,
    token_roles: Vec<Name>,
    token_scope: Option<String>,
    /// A role can write devices once a change of a group makes its scope usable.
    has_dormant_writes: bool,
}

impl Account {
    fn load(catalog: &Catalog, kind: Kind, name: &Name) -> Option<Self> {
        let resource = catalog.get(kind, name)?;
        let mut account = if kind == Kind::User {
            Self {
                user_roles: roles(&resource.fields()),
                ..Self::default()
            }
        } else {
            let token = Token::from_resource(resource)?;
            Self {
                token_roles: token.roles,
                token_scope: token.devices,
                ..Self::load(catalog, Kind::User, &token.user)?
            }
        };

        let own_roles = roles(&resource.fields());
        account.has_dormant_writes |= own_roles.iter().any(|role| {
            dormant_permissions(catalog, role).is_some_and(|permissions| {
                permissions.scope(Area::Devices, Verb::Write) != AccessScope::Nothing
            })
        });
        Some(account)
    }

    fn permissions(&self, catalog: &Catalog) -> Arc<Permissions> {
        Permissions::for_token(
            catalog,
            &Arc::new(Permissions::from_roles(catalog, &self.user_roles)),
            &self.token_roles,
            self.token_scope.as_deref(),
        )
    }
}

/// The permissions that a role lists, if its device scope is unusable now.
fn dormant_permissions(catalog: &Catalog, name: &Name) -> Option<Permissions> {
    let role = catalog
        .get(Kind::Role, name)
        .filter(|role| !crate::access::end_user::is_end_user_role(&role.fields()))?;
    let is_unusable =
        Permissions::from_roles(catalog, std::slice::from_ref(name)) == Permissions::none();
    is_unusable.then(|| Permissions::listed_in_role(&role.fields()))
}

/// The device scopes of a caller.
struct CallerScopes<'a> {
    permissions: &'a Permissions,
    selectors: Vec<&'a Selector>,
    /// These roles add permissions once a change of a group makes their scope usable.
    unusable_roles: Vec<Name>,
}

impl<'a> CallerScopes<'a> {
    fn new(permissions: &'a Permissions, catalog: &Catalog, caller: &str) -> Option<Self> {
        let mut unusable_roles = roles_of_user(catalog, caller).unwrap_or_default();
        let user_permissions = Permissions::from_roles(catalog, &unusable_roles);
        unusable_roles.retain(|name| {
            dormant_permissions(catalog, name)
                .is_some_and(|listed| !user_permissions.covers(&listed))
        });

        let mut selectors: Vec<_> = permissions
            .protected_scopes()
            .map(|(_, scope)| scope)
            .collect();
        selectors.dedup();
        (!selectors.is_empty() || !unusable_roles.is_empty()).then_some(Self {
            permissions,
            selectors,
            unusable_roles,
        })
    }

    /// The areas in which an account's writes can widen one of these scopes.
    fn widening_areas(&self, account: &Account, permissions: &Permissions) -> BTreeSet<Area> {
        let mut areas = BTreeSet::new();
        if self
            .unusable_roles
            .iter()
            .any(|role| !account.user_roles.contains(role))
        {
            areas.insert(Area::Catalog(Kind::Group));
        }

        let mut can_move_devices = false;
        for scope in self
            .selectors
            .iter()
            .filter(|scope| !self.also_binds(permissions, scope))
        {
            can_move_devices |=
                account.has_dormant_writes || can_move_devices_into(permissions, scope);
            areas.extend(
                scope
                    .tree()
                    .reads_groups()
                    .then_some(Area::Catalog(Kind::Group)),
            );
            areas.extend(scope.has_polygon().then_some(Area::Catalog(Kind::Site)));
        }

        areas.retain(|area| permissions.scope(*area, Verb::Write) == AccessScope::Everything);
        areas.extend(can_move_devices.then_some(Area::Devices));
        areas
    }

    /// Whether an account has this scope for the same permission as the caller. With another
    /// permission, the caller could create an unscoped account that removes the scope.
    fn also_binds(&self, account: &Permissions, scope: &Selector) -> bool {
        account.protected_scopes().any(|(permission, own)| {
            own.tree().implies(scope.tree())
                && scope.tree().implies(own.tree())
                && self
                    .permissions
                    .protected_scopes()
                    .any(|held| held == (permission, scope))
        })
    }
}

/// Returns a user or a token through which the caller could widen its scope after the change.
pub(super) fn account_that_widens_scope<'a>(
    caller: &Permissions,
    catalog: &'a Catalog,
    change: &'a Change,
) -> Option<(Kind, &'a Name)> {
    if !matches!(change.kind, Kind::User | Kind::Token | Kind::Role) {
        return None;
    }
    let scopes = CallerScopes::new(caller, catalog, &change.caller)?;

    let (old_spec, new_spec) = specs_before_and_after(catalog, change);
    let is_takeover = sets_credentials(&old_spec, &new_spec) || revives(&old_spec, &new_spec);
    let mut access_fields = ["rights", "roles", "devices", "user"].into_iter();
    if !is_takeover && access_fields.all(|field| old_spec.get(field) == new_spec.get(field)) {
        return None;
    }
    let resource = (change.verb != catalog::Verb::Delete).then(|| unsaved_resource(new_spec));
    let mut changed = catalog.clone();
    changed.put(change.kind, &change.name, resource);

    // Many accounts have the same roles.
    let mut checked = BTreeSet::new();
    let mut accounts = affected_accounts(catalog, change).into_iter();
    accounts.find(|&(kind, name)| {
        let before = Account::load(catalog, kind, name)
            .filter(|_| !is_takeover)
            .unwrap_or_default();
        let after = Account::load(&changed, kind, name).unwrap_or_default();
        if !checked.insert((before.clone(), after.clone())) {
            return false;
        }

        let new_permissions = after.permissions(&changed);
        let areas = scopes.widening_areas(&after, &new_permissions);
        if areas.is_empty() {
            return false;
        }
        let old_permissions = before.permissions(catalog);
        !areas.is_subset(&scopes.widening_areas(&before, &old_permissions))
            || loosens_scopes(&old_permissions, &new_permissions)
    })
}

/// A token without a secret gets a new one. A user without a password cannot log in.
fn sets_credentials(before: &JsonObject, after: &JsonObject) -> bool {
    let is_set = |field| after.get(field).is_some() && before.get(field) != after.get(field);
    before.get("secret") != after.get("secret")
        || ["password", "issuer", "subject", "signing_key"]
            .into_iter()
            .any(is_set)
}

/// The caller can still have the credentials of a disabled user or an expired token.
fn revives(before: &JsonObject, after: &JsonObject) -> bool {
    let is_disabled = |spec: &JsonObject| spec.get("disabled") == Some(&Json::Bool(true));
    let expiry = |spec: &JsonObject| Spec::new(spec).timestamp("expires_at").ok().flatten();
    !after.is_empty()
        && (is_disabled(before) && !is_disabled(after)
            || expiry(before).is_some_and(|old| expiry(after).is_none_or(|new| new > old)))
}

/// Whether an account can write further devices, or loses a scope that restricted its writes.
fn loosens_scopes(before: &Permissions, after: &Permissions) -> bool {
    let device_writes =
        Permissions::from_predicate(|area, verb| (area, verb) == (Area::Devices, Verb::Write));
    !before.covers(&device_writes.intersection(after.clone()))
        || before
            .protected_scopes()
            .any(|(_, scope)| after.protected_scopes().all(|(_, kept)| kept != scope))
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

    can_cross_boundary && !scope.reads_only_id()
}
