//! A role: what somebody may do, with which devices, and the policy of their MQTT clients.

use std::iter;

use super::{
    area::{Area, Verb},
    permissions::Rights,
};
use crate::{
    groups::spec::query,
    ids::Name,
    resource::{Fault, Kind, Resource, Spec, Use},
};

/// Rights of a role: each names several kinds.
const RIGHTS_MAX: usize = 50;
pub(crate) fn check(name: &Name, spec: &Spec<'_>) -> Result<Vec<Use>, Fault> {
    if Rights::built_in(name.as_str()).is_some() {
        let detail = format!("the role `{name}` is built in; choose another name");
        return Err(Fault::new("/name", detail));
    }
    spec.only(&["description", "rights", "devices", "policy"])?;
    spec.text("description")?;
    check_devices(spec)?;
    let kinds: Vec<_> = iter::once("*").chain(Area::all().map(Area::word)).collect();
    let verbs: Vec<_> = iter::once("*").chain(Verb::ALL.map(Verb::word)).collect();
    for right in spec.objects("rights", RIGHTS_MAX)? {
        right.only(&["kinds", "verbs"])?;
        right.words("kinds", &kinds)?;
        right.words("verbs", &verbs)?;
    }
    let policy = spec.name("policy")?;
    let used = policy.map(|name| Use {
        kind: Kind::Policy,
        name,
        pointer: spec.pointer("policy"),
    });
    Ok(used.into_iter().collect())
}

/// Refuses a query for devices that a right cannot be bound to.
pub(crate) fn check_devices(spec: &Spec<'_>) -> Result<(), Fault> {
    let Some(devices) = query(spec, "devices")? else {
        return Ok(());
    };
    if devices
        .indexed(&crate::device::ShadowFields::default())
        .is_err()
    {
        return Err(spec.fault("devices", "permissions cannot depend on shadow fields"));
    }
    let answerable = devices.answerable();
    answerable.map_err(|error| spec.fault("devices", error.to_string()))
}

/// The policy that a role gives MQTT clients.
pub fn policy_of_role(role: &Resource) -> Option<Name> {
    let role = role.members();
    Name::parse(role.get("policy")?.text()?).ok()
}

/// The roles that somebody has by a list of names, as far as they are not built in.
pub(crate) fn uses(spec: &Spec<'_>, member: &str, roles: &[Name]) -> Vec<Use> {
    let roles = roles.iter().enumerate();
    let own = roles.filter(|(_, role)| Rights::built_in(role.as_str()).is_none());
    let used = own.map(|(at, role)| Use {
        kind: Kind::Role,
        name: role.clone(),
        pointer: format!("{}/{at}", spec.pointer(member)),
    });
    used.collect()
}
