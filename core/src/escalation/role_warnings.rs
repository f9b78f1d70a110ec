//! Warnings about roles that give more, or less, than they appear to.

use crate::{
    access::{AccessScope, Area, Permissions, Verb, end_user::is_end_user_role},
    ids::Name,
    json::JsonObject,
    policy::Holder,
    resource::{Catalog, Kind, Resource},
    users::User,
};

/// Explains the surprises of a role, or of a user's mix of roles. The resource need not be stored.
pub fn role_warnings(catalog: &Catalog, kind: Kind, resource: &Resource) -> Vec<String> {
    if kind == Kind::User {
        return Vec::from_iter(mixed_roles(catalog, &User::from_resource(resource).roles));
    }
    if kind != Kind::Role {
        return Vec::new();
    }

    let role = resource.fields();
    if is_end_user_role(&role) {
        return Vec::from_iter(ineffective_rights(&role));
    }
    let policy = crate::access::policy_of_role(resource).filter(|_| role.get("devices").is_some());
    let wide_policy = policy.and_then(|policy| wide_policy(catalog, policy));
    wide_policy.into_iter().chain(device_keys(&role)).collect()
}

fn wide_policy(catalog: &Catalog, policy: Name) -> Option<String> {
    let warning = format!(
        "The device scope does not apply to MQTT, and the policy `{policy}` reaches devices outside of it. For customers, set `end_user: true` and remove the policy."
    );
    (Permissions::for_policies(catalog, &[policy], Holder::Any) != Permissions::none())
        .then_some(warning)
}

fn device_keys(role: &JsonObject) -> Option<String> {
    let listed = Permissions::listed_in_role(role);
    let may_write = |area| listed.scope(area, Verb::Write) != AccessScope::Nothing;
    (may_write(Area::Devices) && !may_write(Area::Certificates)).then(|| {
        "Write permission on `devices` can issue a device's certificate and private key, even without a permission on `certificates`. To let customers send commands, set `end_user: true` and grant `write` on `commands`.".to_owned()
    })
}

fn ineffective_rights(role: &JsonObject) -> Option<String> {
    let (area, verb) =
        Permissions::of_end_user_role(role).first_missing(&Permissions::listed_in_role(role))?;
    Some(format!(
        "`{}` on `{}` has no effect. An end-user role grants only `read` on `devices`, `shadows` and `events`, and `write` on `shadows` and `commands`.",
        verb.as_str(),
        area.as_str()
    ))
}

fn mixed_roles(catalog: &Catalog, roles: &[Name]) -> Option<String> {
    let is_for_end_users = |name: &&Name| {
        let role = catalog.get(Kind::Role, name);
        role.is_some_and(|role| is_end_user_role(&role.fields()))
    };
    let name = roles.iter().find(is_for_end_users)?;
    (!roles.iter().all(|name| is_for_end_users(&name))).then(|| {
        format!("The end-user role `{name}` has no effect, because the user also has other roles. Create a separate user for it.")
    })
}
