//! Permission checks for requests that address one device or one site.

use umbel_core::{
    access::{AccessScope, Area, Selector, Verb},
    ids::{DeviceId, ShadowName},
    policy::Action,
};

use super::{caller::Caller, grants::check_alias, scope::query_subject};
use crate::{
    Services,
    devices::CLASSIC,
    error::{Kind, ServiceError},
};

/// Restricts a device to its own resources.
pub fn require_same_device(caller: &Caller, id: &str) -> Result<(), ServiceError> {
    if id == caller.device.as_str() {
        return Ok(());
    }
    let detail = "a device certificate gives access only to the resources of that device";
    Err(ServiceError::new(Kind::Forbidden).with_detail(detail))
}

/// Lets a device read its record, and use its shadows as its policy allows.
pub fn authorize_device(
    caller: &Caller,
    shadow: Option<&str>,
    area: Area,
    verb: Verb,
) -> Result<(), ServiceError> {
    let forbidden = |detail: &str| Err(ServiceError::new(Kind::Forbidden).with_detail(detail));
    let action = match (area, verb) {
        (Area::Devices, Verb::Read) => return Ok(()),
        (Area::Shadows, Verb::Read) if shadow.is_none() => Action::ListNamedShadowsForThing,
        (Area::Shadows, Verb::Read) => Action::GetThingShadow,
        (Area::Shadows, Verb::Write) => Action::UpdateThingShadow,
        (Area::Shadows, Verb::Delete) => Action::DeleteThingShadow,
        _ => {
            return forbidden(
                "a device certificate allows only reading the device's record and using its shadows",
            );
        },
    };

    let shadow = shadow.filter(|name| *name != CLASSIC);
    // The handler rejects an invalid name.
    let shadow = shadow.and_then(|name| ShadowName::parse(name).ok());
    if caller
        .policy
        .allows_shadow(action, &caller.device, shadow.as_ref())
    {
        Ok(())
    } else {
        forbidden("the policy of this device does not allow this request")
    }
}

/// Limits a caller with a device scope to the sites of those devices.
pub fn authorize_site(
    scope: &AccessScope,
    verb: Verb,
    site: Option<&str>,
) -> Result<(), ServiceError> {
    let is_allowed = match site {
        Some(site) if !scope.covers_site(Verb::Read, site) => {
            return Err(ServiceError::not_found("site", site));
        },
        Some(site) => scope.covers_site(verb, site),
        // The list handler filters sites. A new site's name is in the body, which is not visible
        // here.
        None => verb == Verb::Read || *scope == AccessScope::Everything,
    };
    if is_allowed {
        return Ok(());
    }

    let detail = "with a device scope, you can change a site only by its path, and only if the scope includes all devices of that site";
    Err(ServiceError::new(Kind::Forbidden).with_detail(detail))
}

/// Returns 404 for a device outside the scope, as for a missing one.
pub async fn require_in_scope(
    services: &Services,
    selector: &Selector,
    id: &str,
    verb: Verb,
    may_be_new: bool,
) -> Result<(), ServiceError> {
    let not_found = || ServiceError::not_found("device", id);
    let device = DeviceId::parse(id).map_err(|_no_id| not_found())?;
    match services.devices.get(&device).await? {
        Some(view) if selector.matches(&query_subject(&view)) => {
            if verb == Verb::Write {
                check_alias(services, selector, query_subject(&view)).await?;
            }
            Ok(())
        },
        None if may_be_new => Ok(()),
        Some(_) | None => Err(not_found()),
    }
}
