//! Authorization: checks the caller's permission for a route.

use std::sync::Arc;

use axum::{
    Extension,
    extract::{RawPathParams, Request, State, rejection::RawPathParamsRejection},
    http::{HeaderMap, HeaderValue, Method, header},
    middleware::Next,
    response::Response,
};
use umbel_core::{
    access::{AccessScope, Area, Verb},
    catalog::Kind as ResourceKind,
};
use umbel_services::{
    Services,
    access::{
        AuthMethod, Scope,
        permissions::{authorize_device, authorize_site, require_in_scope, require_same_device},
    },
};

use super::{AuthContext, authenticate::token, end_users};
use crate::{
    audit, cursor,
    problem::{Kind, Problem},
    server::policy::{Permission, RoutePolicy},
};

/// Header that a change request must include with a session cookie.
const CSRF: &str = "x-csrf-token";

/// Authorizes a request and passes the caller's device scope to the handler.
pub(super) async fn authorize_request(
    State(services): State<Arc<Services>>,
    Extension(auth): Extension<AuthContext>,
    segments: Result<RawPathParams, RawPathParamsRejection>,
    mut request: Request,
    next: Next,
) -> Result<Response, Problem> {
    let path_param = |name| {
        // The handler rejects invalid UTF-8.
        let mut params = segments.iter().flat_map(RawPathParams::iter);
        params.find(|(key, _)| *key == name).map(|(_, value)| value)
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

    let is_end_user = auth.principal.customer().is_some();
    let permission = policy
        .end_user
        .filter(|_| is_end_user)
        .unwrap_or(policy.permission);
    let scope = match permission {
        Permission::Device(area, verb) if is_end_user => {
            auth.require_authenticated(policy, &request)?;
            let scope = auth.require_scope(area, verb)?;
            let id = path_param("id").unwrap_or_default();
            let view = end_users::authorize_device(
                &services,
                &auth.principal,
                id,
                path_param("name"),
                area,
                verb,
            );
            request.extensions_mut().insert(Box::pin(view).await?);
            scope
        },
        Permission::Public if !auth.is_remote || policy.open_to_network => AccessScope::Nothing,
        Permission::Authenticated | Permission::InHandler | Permission::Public => {
            auth.require_authenticated(policy, &request)?;
            AccessScope::Nothing
        },
        Permission::Provisioning => {
            let is_user =
                auth.principal.auth_method != AuthMethod::Anonymous && auth.device.is_none();
            if auth.is_remote || is_user || token(request.headers()).is_some() {
                auth.require_authenticated(policy, &request)?;
                auth.require_scope(Area::Devices, Verb::Write)?
            } else {
                AccessScope::Nothing
            }
        },
        Permission::Secrets => {
            auth.require_authenticated(policy, &request)?;
            auth.require_credentials()?;
            auth.require_scope(Area::Cluster, Verb::Write)?
        },
        Permission::Scoped(area, verb) => {
            auth.require_authenticated(policy, &request)?;
            let scope = auth.require_scope(area, verb)?;
            if area == Area::Catalog(ResourceKind::Site) {
                authorize_site(&scope, verb, path_param("name"))?;
            }
            scope
        },
        Permission::Device(area, verb)
        | Permission::DeviceOrNew(area, verb)
        | Permission::DeviceOrSelf(area, verb) => {
            auth.require_authenticated(policy, &request)?;
            let id = path_param("id").unwrap_or_default();
            if let Some(device) = &auth.device {
                require_same_device(device, id)?;
                if !matches!(policy.permission, Permission::DeviceOrSelf(..)) {
                    authorize_device(device, path_param("name"), area, verb)?;
                }
                AccessScope::Everything
            } else {
                let scope = auth.require_scope(area, verb)?;
                if let AccessScope::Devices(device_query) = &scope {
                    let may_be_new = matches!(policy.permission, Permission::DeviceOrNew(..));
                    require_in_scope(services.as_ref(), device_query, id, verb, may_be_new).await?;
                }
                scope
            }
        },
    };

    request.extensions_mut().insert(Scope(scope));
    audit::write_provisional(&mut request).await?;
    let permissions = &auth.principal.permissions;
    Ok(cursor::with_cursor_encryption(services.as_ref(), permissions, next.run(request)).await)
}

impl AuthContext {
    /// Requires an authenticated caller, and applies CSRF protection.
    fn require_authenticated(&self, policy: RoutePolicy, request: &Request) -> Result<(), Problem> {
        let headers = request.headers();
        let is_write = ![Method::GET, Method::HEAD].contains(request.method());

        if let Some(error) = &self.error {
            return Err(error.clone().into());
        }
        if self.is_remote {
            if policy.open_to_network {
                return Ok(());
            }
            let detail = "this listener has no TLS and serves this route only to the node's own machine; from other machines use HTTPS: see [api]";
            return Err(Problem::new(Kind::Forbidden).with_detail(detail));
        }
        if self.principal.auth_method == AuthMethod::Anonymous {
            let detail =
                "log in (POST /api/v1/login), or send a token: `Authorization: Bearer umbel_pat_…`";
            return Err(Problem::new(Kind::Unauthorized).with_detail(detail));
        }

        if self.principal.auth_method == AuthMethod::Local && is_write && is_cross_origin(headers) {
            let detail = "cross-origin requests cannot make changes, even from a browser on the node's own machine";
            return Err(Problem::new(Kind::Forbidden).with_detail(detail));
        }

        let Some(csrf) = self.csrf.as_deref().filter(|_| is_write) else {
            return Ok(());
        };
        let presented_csrf = headers.get(CSRF).map(HeaderValue::as_bytes);
        if presented_csrf
            .is_some_and(|presented_csrf| constant_time_eq(presented_csrf, csrf.as_bytes()))
        {
            return Ok(());
        }
        let detail = "with a session, a change needs the header `X-CSRF-Token`: its value is `csrf` of GET /api/v1/me";
        Err(Problem::new(Kind::Forbidden).with_detail(detail))
    }

    /// Rejects a caller whose only proof is being on the node's machine.
    fn require_credentials(&self) -> Result<(), Problem> {
        // The local admin token has the same proof, but can read users.
        let user_scope = self
            .principal
            .permissions
            .scope(Area::Catalog(ResourceKind::User), Verb::Read);
        if self.principal.auth_method == AuthMethod::Local && user_scope == AccessScope::Nothing {
            let detail = "this request exposes secrets and needs credentials: log in, send an API token, or run `umbel` as root or as the user that runs the node";
            return Err(Problem::new(Kind::Unauthorized).with_detail(detail));
        }
        Ok(())
    }

    /// Returns the device scope of a permission, or 403 if the caller lacks it.
    pub(crate) fn require_scope(&self, area: Area, verb: Verb) -> Result<AccessScope, Problem> {
        Ok(self.principal.require(area, verb)?.0)
    }
}

/// Detects a cross-origin browser request. Any page can post a form anywhere, but browsers mark
/// such requests. Other clients send neither header.
fn is_cross_origin(headers: &HeaderMap) -> bool {
    if let Some(fetch_site) = headers.get("sec-fetch-site") {
        return fetch_site != "same-origin" && fetch_site != "none";
    }
    headers.get(header::ORIGIN).is_some_and(|origin| {
        let origin = origin.to_str().ok().and_then(|text| text.split_once("://"));
        let host = headers.get(header::HOST);
        origin
            .zip(host)
            .is_none_or(|((_, origin_host), host)| host != origin_host)
    })
}

/// Compares two secrets in constant time.
fn constant_time_eq(left: &[u8], right: &[u8]) -> bool {
    let differing_bits = left
        .iter()
        .zip(right)
        .fold(0, |bits, (a, b)| bits | (a ^ b));
    left.len() == right.len() && std::hint::black_box(differing_bits) == 0
}
