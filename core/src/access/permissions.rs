//! The effective permissions of a caller.

use std::{collections::BTreeMap, sync::Arc};

use serde::{Deserialize, Serialize};

use super::{AccessScope, Area, Audience, EndUser, Selector, Verb, end_user::is_end_user_role};
use crate::{
    ids::Name,
    json::{Json, JsonObject},
    resource::{Catalog, Kind},
};

/// Maximum number of roles applied to one caller. Their queries are sent with each RPC to another
/// node.
pub const ROLES_MAX: usize = 50;

/// The areas that the built-in `operator` role can modify.
const OPERATOR_WRITABLE_AREAS: [&str; 14] = [
    "alerts",
    "alert-rules",
    "silences",
    "devices",
    "enrollments",
    "events",
    "shadows",
    "clients",
    "certificates",
    "sites",
    "groups",
    "types",
    "commands",
    "rollouts",
];

/// A set of permissions. Everything else is denied.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "EncodedPermissions", into = "EncodedPermissions")]
pub struct Permissions {
    granted: BTreeMap<(Area, Verb), AccessScope>,
    /// The permissions of a token's user, if they have a device scope.
    scoped_owner: Option<Arc<Self>>,
    /// Not encoded, because no request of an end user carries its permissions to another node.
    end_user: Option<EndUser>,
}

/// Uses names, so that a node can ignore the areas of a later release.
#[derive(Serialize, Deserialize)]
struct EncodedPermissions {
    granted: BTreeMap<String, AccessScope>,
    scoped_owner: Option<BTreeMap<String, AccessScope>>,
}

fn permission_name(area: Area, verb: Verb) -> String {
    format!("{}:{}", area.as_str(), verb.as_str())
}

impl From<Permissions> for EncodedPermissions {
    fn from(permissions: Permissions) -> Self {
        let encode = |permissions: &Permissions| {
            let granted = permissions.granted.iter();
            granted
                .map(|(&(area, verb), scope)| (permission_name(area, verb), scope.clone()))
                .collect()
        };
        Self {
            granted: encode(&permissions),
            scoped_owner: permissions.scoped_owner.as_deref().map(encode),
        }
    }
}

impl From<EncodedPermissions> for Permissions {
    fn from(encoded: EncodedPermissions) -> Self {
        let decode = |scopes: BTreeMap<String, AccessScope>| {
            Self::all().map(|area, verb, _| {
                let scope = scopes.get(&permission_name(area, verb));
                scope.cloned().unwrap_or(AccessScope::Nothing)
            })
        };
        Self {
            scoped_owner: encoded.scoped_owner.map(decode).map(Arc::new),
            ..decode(encoded.granted)
        }
    }
}

impl Permissions {
    fn new(granted: impl Iterator<Item = ((Area, Verb), AccessScope)>) -> Self {
        Self {
            granted: granted.collect(),
            scoped_owner: None,
            end_user: None,
        }
    }

    /// Set if the caller may use only the routes and topics for end users.
    pub const fn end_user(&self) -> Option<&EndUser> {
        self.end_user.as_ref()
    }

    pub(super) fn for_end_user(self, end_user: EndUser) -> Self {
        let end_user = Some(end_user);
        Self { end_user, ..self }
    }

    pub(crate) fn listed(&self) -> impl Iterator<Item = (Area, Verb)> {
        self.granted.keys().copied()
    }

    /// All permissions on the devices, shadows and clients of the whole fleet. No policy can grant more.
    pub fn fleet_wide() -> Self {
        Self::from_predicate(|area, _| {
            matches!(area, Area::Devices | Area::Shadows | Area::Clients)
        })
    }

    pub fn none() -> Self {
        Self::default()
    }

    pub fn all() -> Self {
        Self::from_predicate(|_, _| true)
    }

    /// Returns the permissions of unauthenticated callers on a node's machine.
    pub fn local_anonymous() -> Self {
        Self::from_predicate(|area, _| area.audience() == Audience::Local)
    }

    /// Returns the permissions of a built-in role: `viewer`, `operator` or `admin`.
    pub fn built_in(name: &str) -> Option<Self> {
        // Enrollment lists contain biometric data, and events contain pictures of persons.
        let is_viewable = |area: Area| {
            area.audience() < Audience::Administrators
                && !matches!(area, Area::Enrollments | Area::Events)
        };

        match name {
            "viewer" => Some(Self::from_predicate(|area, verb| {
                verb == Verb::Read && is_viewable(area)
            })),
            "operator" => Some(Self::from_predicate(|area, verb| {
                verb == Verb::Read && is_viewable(area)
                    || OPERATOR_WRITABLE_AREAS.contains(&area.as_str())
            })),
            "admin" => Some(Self::all()),
            _ => None,
        }
    }

    /// Returns the union of the roles' permissions. An unknown role grants nothing, and so does an end-user role.
    pub fn from_roles(catalog: &Catalog, roles: &[Name]) -> Self {
        let roles = roles.iter().take(ROLES_MAX);
        roles.fold(Self::none(), |permissions, role| {
            permissions.union(Self::from_role(catalog, role))
        })
    }

    /// Limits a user's permissions to the roles and the device scope of a token, if it has any.
    pub fn for_token(
        catalog: &Catalog,
        owner: &Arc<Self>,
        roles: &[Name],
        devices: Option<&str>,
    ) -> Arc<Self> {
        if roles.is_empty() && devices.is_none() {
            return Arc::clone(owner);
        }

        let mut permissions = Self::clone(owner);
        if let Some(end_user) = owner.end_user() {
            if !roles.is_empty() {
                let of_roles = Self::of_end_user(catalog, end_user.id.as_str(), roles);
                permissions = permissions.intersection(of_roles.unwrap_or_default());
            }
            if let Some(devices) = devices {
                let narrower = catalog
                    .selector(devices)
                    .map_or(AccessScope::Nothing, AccessScope::Devices);
                permissions = permissions.map(|_, _, scope| scope.intersection(&narrower));
            }
            return Arc::new(permissions.for_end_user(end_user.clone()));
        }

        if !roles.is_empty() {
            permissions = permissions.intersection(Self::from_roles(catalog, roles));
        }
        if let Some(devices) = devices {
            // Fail closed if the query no longer parses.
            let scope = catalog.selector(devices).map_or_else(
                |_| Self::none(),
                |selector| Self::all().scoped_to(&selector),
            );
            permissions = permissions.intersection(scope);
        }
        Arc::new(permissions.owned_by(owner))
    }

    fn from_role(catalog: &Catalog, name: &Name) -> Self {
        if let Some(permissions) = Self::built_in(name.as_str()) {
            return permissions;
        }
        let Some(role) = catalog.get(Kind::Role, name) else {
            return Self::none();
        };
        Self::from_role_spec(catalog, &role.fields())
    }

    /// Returns the permissions of a role without its device scope.
    pub(crate) fn listed_in_role(role: &JsonObject) -> Self {
        let permissions = role.get("rights").map_or(&[][..], Json::one_or_more);
        let has_keyword = |permission: &JsonObject, field: &str, keyword: &str| {
            let keywords = permission.get(field).map_or(&[][..], Json::one_or_more);
            let mut keywords = keywords.iter().filter_map(Json::as_str);
            keywords.any(|listed| listed == keyword || listed == "*")
        };
        Self::from_predicate(|area, verb| {
            let mut permissions = permissions.iter().filter_map(Json::as_object);
            permissions.any(|permission| {
                has_keyword(permission, "kinds", area.as_str())
                    && has_keyword(permission, "verbs", verb.as_str())
            })
        })
    }

    fn from_role_spec(catalog: &Catalog, role: &JsonObject) -> Self {
        if is_end_user_role(role) {
            return Self::none();
        }
        let granted = Self::listed_in_role(role);
        match role.get("devices").map(|devices| devices.as_str()) {
            None => granted,
            // Fail closed if the query no longer parses.
            Some(text) => text
                .and_then(|text| catalog.role_selector(text))
                .map_or_else(Self::none, |devices| granted.scoped_to(&devices)),
        }
    }

    pub(crate) fn from_predicate(is_granted: impl Fn(Area, Verb) -> bool) -> Self {
        let all_permissions = Area::all().flat_map(|area| Verb::ALL.map(|verb| (area, verb)));
        let granted = all_permissions.filter(|(area, verb)| is_granted(*area, *verb));
        Self::new(granted.map(|permission| (permission, AccessScope::Everything)))
    }

    #[must_use]
    pub fn union(mut self, other: Self) -> Self {
        for (permission, other_scope) in other.granted {
            let scope = self
                .granted
                .entry(permission)
                .or_insert(AccessScope::Nothing);
            *scope = scope.union(&other_scope);
        }
        self
    }

    /// Keeps only the permissions in both sets. A token never has more permissions than its owner.
    #[must_use]
    pub fn intersection(self, mut other: Self) -> Self {
        let common = self.granted.into_iter().filter_map(|(permission, scope)| {
            let common = scope.intersection(&other.granted.remove(&permission)?);
            (common != AccessScope::Nothing).then_some((permission, common))
        });
        Self::new(common)
    }

    /// Records the user of a restricted token, which must not move devices into that user's scopes.
    #[must_use]
    pub fn owned_by(mut self, owner: &Arc<Self>) -> Self {
        self.scoped_owner = owner.is_scoped().then(|| Arc::clone(owner));
        self
    }

    /// Applies a device scope. Resources that belong to no device become read-only.
    #[must_use]
    pub fn scoped_to(self, selector: &Selector) -> Self {
        self.map(|area, verb, scope| {
            scope.intersection(&AccessScope::for_device_scope(area, verb, selector))
        })
    }

    pub(super) fn map(self, next: impl Fn(Area, Verb, &AccessScope) -> AccessScope) -> Self {
        let scopes = self.granted.into_iter();
        let next = scopes.map(|((area, verb), scope)| ((area, verb), next(area, verb, &scope)));
        Self::new(next.filter(|(_, scope)| *scope != AccessScope::Nothing))
    }

    /// Returns whether this set includes `others`. The terms of queries are compared literally,
    /// so `site:hq` covers `site:hq type:door`, but `site:h*` does not cover `site:hq`.
    pub fn covers(&self, others: &Self) -> bool {
        self.first_missing(others).is_none()
    }

    /// The first permission of `others` that these do not cover.
    pub(crate) fn first_missing(&self, others: &Self) -> Option<(Area, Verb)> {
        let is_covered = |(area, verb), scope: &AccessScope| match (self.scope(area, verb), scope) {
            (AccessScope::Everything, _) | (_, AccessScope::Nothing) => true,
            (AccessScope::Devices(own_selector), AccessScope::Devices(others)) => {
                own_selector == *others || others.tree().implies(own_selector.tree())
            },
            (AccessScope::Nothing | AccessScope::Devices(_), _) => false,
        };
        let mut others = others.granted.iter();
        let (permission, _) =
            others.find(|(permission, scope)| !is_covered(**permission, scope))?;
        Some(*permission)
    }

    /// The permissions that have a device scope.
    pub(super) fn scopes(&self) -> impl Iterator<Item = ((Area, Verb), &Selector)> {
        self.granted
            .iter()
            .filter_map(|(permission, scope)| match scope {
                AccessScope::Devices(selector) => Some((*permission, selector)),
                AccessScope::Nothing | AccessScope::Everything => None,
            })
    }

    /// Like [`Self::scopes`], for the user of a restricted token.
    fn owner_scopes(&self) -> impl Iterator<Item = ((Area, Verb), &Selector)> {
        self.scoped_owner.iter().flat_map(|owner| owner.scopes())
    }

    /// The scopes into which the caller cannot move devices: its own, and those of a token's user.
    pub(crate) fn protected_scopes(&self) -> impl Iterator<Item = ((Area, Verb), &Selector)> {
        self.scopes().chain(self.owner_scopes())
    }

    /// Whether a merge patch of a record can move its device into a scope of a restricted token's user.
    pub fn owner_scope_depends_on(&self, patch: &JsonObject) -> bool {
        self.owner_scopes()
            .any(|(_, scope)| scope.depends_on_patch(patch))
    }

    /// Whether a write of a device's record can give the caller, or its user, access to that device.
    pub fn can_gain_access(&self) -> bool {
        self.is_scoped() || self.scoped_owner.is_some()
    }

    /// Whether any permission has a device scope.
    pub fn is_scoped(&self) -> bool {
        self.scopes().next().is_some()
    }

    /// Whether the caller has a device scope, and no role with such a scope can grant this permission.
    pub fn is_excluded_by_scope(&self, area: Area, verb: Verb) -> bool {
        self.scopes().any(|(_, selector)| {
            AccessScope::for_device_scope(area, verb, selector) == AccessScope::Nothing
        })
    }

    /// Whether the caller has fleet-wide access, can write all certificates, and has no device scope.
    pub fn manages_all_devices(&self) -> bool {
        let certificate_scope = self.scope(Area::Certificates, Verb::Write);
        certificate_scope == AccessScope::Everything
            && !self.is_scoped()
            && self.covers(&Self::fleet_wide())
    }

    /// Returns the scope of the permission for `verb` in `area`.
    pub fn scope(&self, area: Area, verb: Verb) -> AccessScope {
        let scope = self.granted.get(&(area, verb));
        scope.cloned().unwrap_or(AccessScope::Nothing)
    }
}
