//! Authorization: decides whether somebody may use a route.

use std::sync::Arc;

use axum::{
    Extension,
    extract::{RawPathParams, Request, State, rejection::RawPathParamsRejection},
    http::{HeaderMap, HeaderValue, Method, header},
    middleware::Next,
    response::Response,
};
use umbel_core::{
    access::{Area, Reach, Verb},
    catalog::Kind as Resource,
};
use umbel_services::{
    Services,
    access::{
        Proof, Scope,
        permissions::{is_at, is_itself, is_reached, own},
    },
};

use super::{Asker, authenticate::token};
use crate::{
    cursor,
    problem::{Kind, Problem},
    server::policy::{Permission, RoutePolicy},
};

/// What a request that changes something brings beside the cookie of its session.
const CSRF: &str = "x-csrf-token";

/// Lets a request pass if whoever asks may do this, and tells the handler how far they reach.
pub(super) async fn permit(
    State(services): State<Arc<Services>>,
    Extension(asker): Extension<Asker>,
    segments: Result<RawPathParams, RawPathParamsRejection>,
    mut request: Request,
    next: Next,
) -> Result<Response, Problem> {
    let segment = |name| {
        // What is no text is refused by the handler, which says so.
        let mut all = segments.iter().flat_map(RawPathParams::iter);
        all.find(|(key, _)| *key == name).map(|(_, value)| value)
    };
    let Some(&policy) = request.extensions().get::<RoutePolicy>() else {
        tracing::error!(
            method = %request.method(),
            path = request.uri().path(),
            "internal error: the route has no permission rule"
        );
        return Err(Problem::new(Kind::Forbidden)
            .with_detail("this route has no permission rule, so access is denied"));
    };
    let reach = match policy.permission {
        Permission::Public if !asker.is_far || policy.open_to_network => Reach::Nothing,
        Permission::Authenticated | Permission::InHandler | Permission::Public => {
            asker.is_known(policy, &request)?;
            Reach::Nothing
        },
        Permission::Provisioning => {
            let is_person = asker.principal.by != Proof::Nothing && asker.device.is_none();
            if asker.is_far || is_person || token(request.headers()).is_some() {
                asker.is_known(policy, &request)?;
                asker.reach(Area::Devices, Verb::Write)?
            } else {
                Reach::Nothing
            }
        },
        Permission::Secrets => {
            asker.is_known(policy, &request)?;
            asker.has_credentials()?;
            asker.reach(Area::Cluster, Verb::Write)?
        },
        Permission::Scoped(area, verb) => {
            asker.is_known(policy, &request)?;
            let reach = asker.reach(area, verb)?;
            if area == Area::Catalog(Resource::Site) {
                is_at(&reach, verb, segment("name"))?;
            }
            reach
        },
        Permission::Device(area, verb)
        | Permission::DeviceOrNew(area, verb)
        | Permission::DeviceOrSelf(area, verb) => {
            asker.is_known(policy, &request)?;
            let id = segment("id").unwrap_or_default();
            if let Some(device) = &asker.device {
                is_itself(device, id)?;
                if !matches!(policy.permission, Permission::DeviceOrSelf(..)) {
                    own(device, segment("name"), area, verb)?;
                }
                Reach::Everything
            } else {
                let reach = asker.reach(area, verb)?;
                if let Reach::Devices(devices) = &reach {
                    let may_be_new = matches!(policy.permission, Permission::DeviceOrNew(..));
                    is_reached(services.as_ref(), devices, id, may_be_new).await?;
                }
                reach
            }
        },
    };
    request.extensions_mut().insert(Scope(reach));
    let rights = &asker.principal.rights;
    Ok(cursor::protected(services.as_ref(), rights, next.run(request)).await)
}

impl Asker {
    /// Whether there is anybody, and it is they who ask and not a page that their browser shows.
    fn is_known(&self, policy: RoutePolicy, request: &Request) -> Result<(), Problem> {
        let headers = request.headers();
        let is_write = ![Method::GET, Method::HEAD].contains(request.method());
        if let Some(why) = &self.why_not {
            return Err(why.clone().into());
        }
        if self.is_far {
            if policy.open_to_network {
                return Ok(());
            }
            let detail = "this listener has no TLS and serves this route only to the node's own machine; from other machines use HTTPS: see [api]";
            return Err(Problem::new(Kind::Forbidden).with_detail(detail));
        }
        if self.principal.by == Proof::Nothing {
            let detail =
                "log in (POST /api/v1/login), or send a token: `Authorization: Bearer umbel_pat_…`";
            return Err(Problem::new(Kind::Unauthorized).with_detail(detail));
        }
        if self.principal.by == Proof::Local && is_write && is_cross_origin(headers) {
            let detail = "cross-origin requests cannot make changes, even from a browser on the node's own machine";
            return Err(Problem::new(Kind::Forbidden).with_detail(detail));
        }
        let Some(csrf) = self.csrf.as_deref().filter(|_| is_write) else {
            return Ok(());
        };
        let shown = headers.get(CSRF).map(HeaderValue::as_bytes);
        if shown.is_some_and(|shown| is_same(shown, csrf.as_bytes())) {
            return Ok(());
        }
        let detail = "with a session, a change needs the header `X-CSRF-Token`: its value is `csrf` of GET /api/v1/me";
        Err(Problem::new(Kind::Forbidden).with_detail(detail))
    }

    /// Rejects a caller whose only proof is being on the node's machine.
    fn has_credentials(&self) -> Result<(), Problem> {
        // The local admin token has the same proof, but can read users.
        let users = self
            .principal
            .rights
            .reach(Area::Catalog(Resource::User), Verb::Read);
        if self.principal.by == Proof::Local && users == Reach::Nothing {
            let detail = "this request exposes secrets and needs credentials: log in, send an API token, or run `umbel` as root or as the user that runs the node";
            return Err(Problem::new(Kind::Unauthorized).with_detail(detail));
        }
        Ok(())
    }

    /// How far a right reaches; refuses who does not have it at all.
    pub(crate) fn reach(&self, area: Area, verb: Verb) -> Result<Reach, Problem> {
        match self.principal.rights.reach(area, verb) {
            Reach::Nothing => {
                let (name, verb, area) = (&self.principal.name, verb.word(), area.word());
                let detail = format!("{name} has no permission to {verb} {area}");
                Err(Problem::new(Kind::Forbidden).with_detail(detail))
            },
            reach @ (Reach::Devices(_) | Reach::Everything) => Ok(reach),
        }
    }
}

/// Whether a browser sends this for a page that is not ours. It lets any page post a form anywhere, and says that it does;
/// other programs send neither header.
fn is_cross_origin(headers: &HeaderMap) -> bool {
    if let Some(site) = headers.get("sec-fetch-site") {
        return site != "same-origin" && site != "none";
    }
    headers.get(header::ORIGIN).is_some_and(|origin| {
        let origin = origin.to_str().ok().and_then(|text| text.split_once("://"));
        let host = headers.get(header::HOST);
        origin.zip(host).is_none_or(|((_, own), host)| host != own)
    })
}

/// Whether two secrets are the same, in a time that does not tell how far they are.
fn is_same(one: &[u8], other: &[u8]) -> bool {
    let differing = one.iter().zip(other).fold(0, |all, (a, b)| all | (a ^ b));
    one.len() == other.len() && std::hint::black_box(differing) == 0
}
