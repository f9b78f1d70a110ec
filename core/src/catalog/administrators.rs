//! Prevents the removal of the last administrator.

use super::change::{Change, Decision};
use crate::{
    access::Permissions,
    ids::Name,
    resource::{Catalog, ChangeError, Kind},
    users::User,
};

/// Rejects a change of a user or a role that leaves no enabled user with every permission. A forced deletion is no exception.
pub(super) fn check(
    catalog: &Catalog,
    change: &Change,
    decision: &Decision,
) -> Result<(), ChangeError> {
    let kind = change.kind;
    let name = &change.name;
    if !matches!(kind, Kind::User | Kind::Role) || catalog.get(kind, name).is_none() {
        return Ok(());
    }
    let resource = match decision {
        Decision::Keep(_) => return Ok(()),
        Decision::Put(resource) => Some(resource),
        Decision::Delete => None,
    };

    let user = resource
        .filter(|_| kind == Kind::User)
        .map(User::from_resource);
    // The identity provider decides the roles of its users, and must be able to withdraw them.
    if user.is_some_and(|user| user.identity.is_some() && !user.is_disabled) {
        return Ok(());
    }

    let users_with_role = catalog
        .required_by(kind, name)
        .filter(|(kind, _)| *kind == Kind::User);
    let changed_user = (kind == Kind::User).then_some(name);
    let mut affected_users = users_with_role.map(|(_, name)| name).chain(changed_user);
    let Some(administrator) = affected_users.find(|user| is_administrator(catalog, user)) else {
        return Ok(());
    };

    let mut next_catalog = catalog.clone();
    next_catalog.put(kind, name, resource.cloned());
    let users = next_catalog.list(Kind::User, None).map(|(name, _)| name);
    if std::iter::once(administrator)
        .chain(users)
        .any(|user| is_administrator(&next_catalog, user))
    {
        return Ok(());
    }
    Err(ChangeError::State(format!(
        "user `{administrator}` is the last administrator, and cannot be deleted, disabled or lose permissions: give another user \
         the role `admin` first"
    )))
}

fn is_administrator(catalog: &Catalog, name: &Name) -> bool {
    let user = catalog
        .get(Kind::User, name)
        .map(|user| User::from_resource(user));
    user.is_some_and(|user| {
        !user.is_disabled
            && Permissions::from_roles(catalog, &user.roles).covers(&Permissions::all())
    })
}
