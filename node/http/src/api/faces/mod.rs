//! Compatibility layer for three generations of face-recognition boxes. The later two use other
//! [`paths`] and a message envelope ([`wire`]). All expect their own error format ([`errors`]). The
//! common device code does the rest.

pub(crate) mod errors;
mod heartbeat;
pub(super) mod paths;
mod post;
pub(super) mod wire;

use axum::http::{HeaderMap, Method};
use umbel_actors::DeviceView;
use umbel_core::{
    access::{AccessScope, Area, Verb},
    ids::DeviceId,
};
use umbel_services::access::{Principal, Scope};

use super::{
    Context,
    routes::{Route, routes},
};
use crate::{
    auth::AuthContext,
    problem::{Kind, Problem},
    server::policy::{Permission, RoutePolicy},
};

const DEVICE_ID: &str = "x-device-id";

pub(super) fn routes() -> Vec<Route> {
    let mut routes = routes![post::batch, post::media];
    // An alias of a documented route. A header or the body names the device.
    let policy = RoutePolicy::new(Permission::InHandler).audit(("device", "heartbeat"));
    routes.push(Route::undocumented(
        Method::POST,
        paths::HEARTBEAT,
        heartbeat::send,
        policy,
    ));
    routes
}

/// A caller that acts for a device, by certificate or by permission.
struct DeviceCaller<'a> {
    principal: &'a Principal,
    own_device: Option<&'a DeviceId>,
    scope: Scope,
    header_device_id: Option<&'a str>,
}

impl<'a> DeviceCaller<'a> {
    fn new(auth: &'a AuthContext, area: Area, headers: &'a HeaderMap) -> Result<Self, Problem> {
        let own_device = auth.device();
        let scope = match own_device {
            Some(_) => AccessScope::Everything,
            None => auth.require_scope(area, Verb::Write)?,
        };
        let header = headers
            .get(DEVICE_ID)
            .map(|value| value.to_str())
            .transpose();

        Ok(Self {
            principal: &auth.principal,
            own_device,
            scope: Scope(scope),
            header_device_id: header.map_err(|_error| Problem::malformed_header("X-Device-ID"))?,
        })
    }

    /// Resolves the target device. The certificate, header and body must agree wherever they name
    /// one.
    async fn device(
        &self,
        context: &Context,
        id_in_body: Option<&str>,
    ) -> Result<(DeviceId, DeviceView), Problem> {
        let mut claimed_ids = [
            self.own_device.map(DeviceId::as_str),
            self.header_device_id,
            id_in_body,
        ]
        .into_iter();
        let missing = "the header `X-Device-ID` is required";
        let missing = || Problem::invalid("header:X-Device-ID", "required", missing);
        let name = claimed_ids.find_map(|name| name).ok_or_else(missing)?;

        let not_found = || Problem::not_found("device", name);
        let id = DeviceId::parse(name).map_err(|_error| not_found())?;
        let device = context.services.devices.find(&self.scope, &id).await?;
        let device = device.ok_or_else(not_found)?;

        if claimed_ids.flatten().any(|other| other != name) {
            let detail =
                format!("the caller is the device `{name}`, but the request names another device");
            return Err(Problem::new(Kind::Forbidden).with_detail(detail));
        }
        if self.own_device.is_none() {
            context.services.check_not_blocked(&id)?;
        }
        Ok((id, device))
    }
}
