//! Authorization of end users, who can use only the routes that declare `end_user`.

use axum::{extract::FromRequestParts, http::request::Parts};
use umbel_core::{
    access::{Area, Verb},
    ids::DeviceId,
    policy::EndUserPolicy,
    time::Timestamp,
};
use umbel_services::{Services, access::Principal, customers::EndUserView};

use crate::{
    problem::{Kind, Problem},
    server::policy::RoutePolicy,
};

/// Runs before the audit log, so that end users cannot fill it with rejected requests.
pub(super) fn check_route(
    principal: &Principal,
    policy: Option<&RoutePolicy>,
) -> Result<(), Problem> {
    if principal.customer().is_some() && policy.is_none_or(|policy| policy.end_user.is_none()) {
        return Err(
            Problem::new(Kind::Forbidden).with_detail("this route is not open to end users")
        );
    }
    Ok(())
}

/// Returns 404 for a device outside the scope, as for a missing one.
pub(super) async fn authorize_device(
    services: &Services,
    principal: &Principal,
    id: &str,
    shadow: Option<&str>,
    area: Area,
    verb: Verb,
) -> Result<EndUserView, Problem> {
    let not_found = || Problem::not_found("device", id);
    let device = DeviceId::parse(id).map_err(|_no_id| not_found())?;
    let load = |area, verb| EndUserView::load(services, principal, &device, area, verb);

    let Some(view) = load(area, verb).await? else {
        load(Area::Devices, Verb::Read)
            .await?
            .ok_or_else(not_found)?;
        let detail = format!(
            "you can see the device `{id}`, but have no permission to {} its {}",
            verb.as_str(),
            area.as_str()
        );
        return Err(Problem::new(Kind::Forbidden).with_detail(detail));
    };

    let configurations = services.devices.configurations();
    let config_shadow = configurations.delivery().shadow.as_ref();
    if area == Area::Shadows
        && let Some(name) = shadow.filter(|name| EndUserPolicy::hides_shadow(name, config_shadow))
    {
        return Err(Problem::new(Kind::Forbidden)
            .with_detail(format!("an end user cannot use the shadow `{name}`")));
    }
    Ok(view)
}

/// The limits on what the caller sees of the route's device. Only an end user has any.
pub(crate) struct Viewer(pub(crate) Option<EndUserView>);

impl Viewer {
    /// The start of the visible history.
    pub(crate) fn since(&self) -> Timestamp {
        self.0
            .as_ref()
            .map_or_else(Timestamp::default, |view| view.since)
    }
}

impl<S: Sync> FromRequestParts<S> for Viewer {
    type Rejection = Problem;

    async fn from_request_parts(parts: &mut Parts, _: &S) -> Result<Self, Problem> {
        Ok(Self(parts.extensions.get::<EndUserView>().cloned()))
    }
}
