//! Permission checks for requests that address one device or one site.

use umbel_core::{
    access::{Area, Reach, Selector, Verb},
    ids::{DeviceId, ShadowName},
    policy::Action,
};

use super::{caller::Caller, scope::known};
use crate::{
    Services,
    devices::CLASSIC,
    error::{Kind, ServiceError},
};

/// A device does nothing with what is another's.
pub fn is_itself(device: &Caller, id: &str) -> Result<(), ServiceError> {
    if id == device.device.as_str() {
        return Ok(());
    }
    let detail = "a device certificate gives access only to the resources of that device";
    Err(ServiceError::new(Kind::Forbidden).with_detail(detail))
}

/// A device looks at its own record, and does with its shadows what its policy allows.
pub fn own(
    device: &Caller,
    shadow: Option<&str>,
    area: Area,
    verb: Verb,
) -> Result<(), ServiceError> {
    let refused = |detail: &str| Err(ServiceError::new(Kind::Forbidden).with_detail(detail));
    let action = match (area, verb) {
        (Area::Devices, Verb::Read) => return Ok(()),
        (Area::Shadows, Verb::Read) if shadow.is_none() => Action::ListNamedShadowsForThing,
        (Area::Shadows, Verb::Read) => Action::GetThingShadow,
        (Area::Shadows, Verb::Write) => Action::UpdateThingShadow,
        (Area::Shadows, Verb::Delete) => Action::DeleteThingShadow,
        _ => {
            return refused(
                "a device certificate allows only reading the device's record and using its shadows",
            );
        },
    };
    let shadow = shadow.filter(|name| *name != CLASSIC);
    // What is no name is refused by the handler, which says so.
    let shadow = shadow.and_then(|name| ShadowName::parse(name).ok());
    if device
        .policy
        .allows_shadow(action, &device.device, shadow.as_ref())
    {
        Ok(())
    } else {
        refused("the policy of this device does not allow this request")
    }
}

/// Who is there for some devices is there for the sites where they are.
pub fn is_at(reach: &Reach, verb: Verb, site: Option<&str>) -> Result<(), ServiceError> {
    let may = match site {
        Some(site) if !reach.has_site(Verb::Read, site) => {
            return Err(ServiceError::not_found("site", site));
        },
        Some(site) => reach.has_site(verb, site),
        // The list leaves out the others; a new site names itself where only the handler looks.
        None => verb == Verb::Read || *reach == Reach::Everything,
    };
    if may {
        return Ok(());
    }
    let detail = "with a device scope, you can change a site only by its path, and only if the scope includes all devices of that site";
    Err(ServiceError::new(Kind::Forbidden).with_detail(detail))
}

/// A device that a right leaves out looks the same as one that is not there.
pub async fn is_reached(
    services: &Services,
    devices: &Selector,
    id: &str,
    may_be_new: bool,
) -> Result<(), ServiceError> {
    let hidden = || ServiceError::not_found("device", id);
    let device = DeviceId::parse(id).map_err(|_no_id| hidden())?;
    match services.devices.get(&device).await? {
        Some(view) if devices.matches(&known(&view)) => Ok(()),
        None if may_be_new => Ok(()),
        Some(_) | None => Err(hidden()),
    }
}
