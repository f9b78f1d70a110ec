//! Role resources: API permissions, a device scope and an MQTT policy.

use std::iter;

use super::{
    area::{Area, Verb},
    end_user::scope_text,
    permissions::Permissions,
};
use crate::{
    groups::spec::query,
    ids::Name,
    query::EndUserScope,
    resource::{InvalidField, Kind, Resource, ResourceRef, Spec},
};

/// Maximum entries in `rights`. Each can list several kinds.
const PERMISSIONS_MAX: usize = 50;
pub(crate) fn check(name: &Name, spec: &Spec<'_>) -> Result<Vec<ResourceRef>, InvalidField> {
    if Permissions::built_in(name.as_str()).is_some() {
        let detail = format!("the role `{name}` is built in; choose another name");
        return Err(InvalidField::new("/name", detail));
    }

    spec.deny_unknown_fields(&["description", "rights", "devices", "policy", "end_user"])?;
    spec.text("description")?;
    if spec.flag("end_user")? {
        check_end_user(spec)?;
    } else {
        check_devices(spec)?;
    }

    let kinds: Vec<_> = iter::once("*")
        .chain(Area::all().map(Area::as_str))
        .collect();
    let verbs: Vec<_> = iter::once("*").chain(Verb::ALL.map(Verb::as_str)).collect();
    for permission in spec.objects("rights", PERMISSIONS_MAX)? {
        permission.deny_unknown_fields(&["kinds", "verbs"])?;
        permission.check_keywords("kinds", &kinds)?;
        permission.check_keywords("verbs", &verbs)?;
    }

    let policy = spec.name("policy")?;
    let dependency = policy.map(|name| ResourceRef {
        kind: Kind::Policy,
        name,
        pointer: spec.pointer("policy"),
    });
    Ok(dependency.into_iter().collect())
}

fn check_end_user(spec: &Spec<'_>) -> Result<(), InvalidField> {
    if spec.name("policy")?.is_some() {
        return Err(spec.error(
            "policy",
            "an end-user role cannot have a policy: its `rights` also apply to MQTT",
        ));
    }
    spec.text("devices")?;
    let scope = EndUserScope::parse(scope_text(spec.fields()));
    scope
        .map(drop)
        .map_err(|cause| spec.error("devices", cause))
}

/// Rejects a query that cannot serve as a device scope.
pub(crate) fn check_devices(spec: &Spec<'_>) -> Result<(), InvalidField> {
    let Some(device_query) = query(spec, "devices")? else {
        return Ok(());
    };
    if device_query
        .check_indexed(&crate::device::ShadowFields::default())
        .is_err()
    {
        return Err(spec.error("devices", "permissions cannot depend on shadow fields"));
    }
    let supported = device_query.check_supported();
    supported.map_err(|error| spec.error("devices", error.to_string()))
}

/// The policy that a role gives MQTT clients.
pub fn policy_of_role(role: &Resource) -> Option<Name> {
    let role = role.fields();
    Name::parse(role.get("policy")?.as_str()?).ok()
}

/// Returns the dependencies on those of `roles` that are not built in.
pub(crate) fn dependencies(spec: &Spec<'_>, field: &str, roles: &[Name]) -> Vec<ResourceRef> {
    let roles = roles.iter().enumerate();
    let custom_roles = roles.filter(|(_, role)| Permissions::built_in(role.as_str()).is_none());
    let references = custom_roles.map(|(index, role)| ResourceRef {
        kind: Kind::Role,
        name: role.clone(),
        pointer: format!("{}/{index}", spec.pointer(field)),
    });
    references.collect()
}
