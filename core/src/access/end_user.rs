//! End-user roles: one role for all customers, each of whom sees only their own devices.

use super::{AccessScope, Area, Permissions, ROLES_MAX, Selector, Verb};
use crate::{
    device::CustomerId,
    ids::Name,
    json::{Json, JsonObject},
    query::{EndUserScope, QueryableDevice},
    resource::{Catalog, Kind, Resource},
    time::Timestamp,
};

/// All that an end-user role can grant. Write permission on `commands` sends them.
const PERMISSIONS: [(Area, Verb); 5] = [
    (Area::Devices, Verb::Read),
    (Area::Shadows, Verb::Read),
    (Area::Shadows, Verb::Write),
    (Area::Events, Verb::Read),
    (Area::Catalog(Kind::Command), Verb::Write),
];

/// A caller whose roles are all end-user roles.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EndUser {
    pub id: CustomerId,
    /// Such a role is younger than every edit whose time a device record lacks.
    pub roles_changed_at: Timestamp,
}

#[derive(Clone, Debug)]
pub struct EndUserRole {
    permissions: Permissions,
    scope: EndUserScope,
    changed_at: Timestamp,
}

pub(crate) fn is_end_user_role(role: &JsonObject) -> bool {
    role.get("end_user") == Some(&Json::Bool(true))
}

pub(super) fn scope_text(role: &JsonObject) -> &str {
    role.get("devices")
        .and_then(Json::as_str)
        .unwrap_or(EndUserScope::DEFAULT)
}

impl EndUserRole {
    pub fn exists(catalog: &Catalog) -> bool {
        // The search avoids parsing thousands of other roles.
        let mut roles = catalog.list(Kind::Role, None);
        roles.any(|(_, role)| role.spec.contains("end_user") && is_end_user_role(&role.fields()))
    }

    /// Returns `None` for any other role.
    pub fn from_resource(resource: &Resource) -> Option<Self> {
        let role = Some(resource.fields()).filter(is_end_user_role)?;
        Some(Self {
            permissions: Permissions::of_end_user_role(&role),
            scope: EndUserScope::parse(scope_text(&role)).ok()?,
            changed_at: resource.changed_at,
        })
    }

    pub fn bind(&self, id: &CustomerId) -> Permissions {
        let readable = self.scope.bind(id);
        let writable = readable.as_ref().and_then(|scope| scope.without_viewer(id));
        let permissions = self.permissions.clone().map(|_, verb, _| {
            let scope = if verb == Verb::Read {
                &readable
            } else {
                &writable
            };
            scope
                .clone()
                .map_or(AccessScope::Nothing, AccessScope::Devices)
        });
        permissions.for_end_user(EndUser {
            id: id.clone(),
            roles_changed_at: self.changed_at,
        })
    }
}

impl Permissions {
    /// The listed permissions that have an effect, without the device scope.
    pub(crate) fn of_end_user_role(role: &JsonObject) -> Self {
        let possible = Self::from_predicate(|area, verb| PERMISSIONS.contains(&(area, verb)));
        Self::listed_in_role(role).intersection(possible)
    }

    /// What staff need to grant an end-user role, or to make a person a customer.
    pub(crate) fn granted_by_end_user_role(role: &JsonObject) -> Self {
        let granted = Self::of_end_user_role(role);
        let has = |area, verb| granted.scope(area, verb) != AccessScope::Nothing;
        // Staff send commands with write permission on devices.
        Self::from_predicate(|area, verb| match (area, verb) {
            (Area::Devices, Verb::Write) => has(Area::Catalog(Kind::Command), verb),
            (Area::Catalog(_), _) => false,
            _ => has(area, verb),
        })
    }

    /// The permissions that any end-user role grants on a device.
    pub fn granted_to_customers(catalog: &Catalog) -> Vec<(Area, Verb)> {
        let roles = catalog
            .list(Kind::Role, None)
            .map(|(_, role)| role.fields());
        let granted = roles
            .filter(is_end_user_role)
            .map(|role| Self::granted_by_end_user_role(&role));
        granted.fold(Self::none(), Self::union).listed().collect()
    }

    /// Returns the permissions of a user who is an end user. In a mix of roles, the end-user roles grant nothing.
    pub fn of_end_user(catalog: &Catalog, user: &str, roles: &[Name]) -> Option<Self> {
        let id = CustomerId::parse(user).ok()?;
        let roles = roles
            .iter()
            .take(ROLES_MAX)
            .map(|name| EndUserRole::from_resource(catalog.get(Kind::Role, name)?));
        let roles: Vec<_> = roles.collect::<Option<_>>()?;

        let roles_changed_at = roles.iter().map(|role| role.changed_at).max()?;
        let permissions = roles
            .iter()
            .map(|role| role.bind(&id))
            .fold(Self::none(), Self::union);
        Some(permissions.for_end_user(EndUser {
            id,
            roles_changed_at,
        }))
    }

    /// The devices for which an end user has any permission.
    pub fn end_user_devices(&self) -> Option<Selector> {
        let mut scopes: Vec<_> = self.scopes().map(|(_, scope)| scope).collect();
        scopes.sort_by_key(|scope| scope.as_str());
        scopes.dedup();
        scopes
            .into_iter()
            .cloned()
            .reduce(|union, scope| union.or(&scope))
    }

    /// Returns since when an end user has had a permission for a device, or `None` if they lack it.
    pub fn held_since(
        &self,
        area: Area,
        verb: Verb,
        device: QueryableDevice<'_>,
    ) -> Option<Timestamp> {
        let AccessScope::Devices(scope) = self.scope(area, verb) else {
            return None;
        };
        scope.matches_since(device, self.end_user()?.roles_changed_at)
    }
}
