//! Authentication and authorization of HTTP requests.
//!
//! The guard runs before the handler. `authenticate` identifies the caller from a token, a session
//! or a device certificate, or by a listener that requires no credentials. It stores the
//! `Principal` in the request's extensions. `authorize` then checks that the principal has the
//! permission that the route's `RoutePolicy` requires.
//!
//! Handlers must filter lists and streams by the permission's `Scope` themselves. [`Gatekeeper`]
//! looks up users and verifies their credentials.

mod authenticate;
mod authorize;
mod cookie;
pub(crate) mod cors;
mod end_users;
mod local_only;
mod rate_limit_headers;
mod revalidation;

use std::sync::Arc;

use axum::{Router, middleware};
use umbel_services::{Services, access::RateLimiter, identity::AccessControl, users::Gatekeeper};

use crate::{
    audit::{self, Audit},
    server::ListenerRole,
};

pub use self::local_only::LocalOnlyGatekeeper;
pub(crate) use self::{
    authenticate::{AuthContext, identify_requester},
    cookie::{Cookie, LoginCookie, is_local_path},
    end_users::Viewer,
    revalidation::Credential,
};

/// The access control of one listener.
#[derive(Clone)]
pub struct Guard {
    gatekeeper: Arc<dyn Gatekeeper>,
    mode: AuthMode,
}

/// The authentication mode of a listener.
#[derive(Clone)]
enum AuthMode {
    /// No TLS. Local callers need no credentials.
    Plain,
    /// TLS with credentials. Devices use their certificates.
    Secure {
        devices: Arc<AccessControl>,
        rates: Arc<RateLimiter>,
    },
}

impl Guard {
    /// Creates the guard for a listener without TLS.
    pub fn without_tls(gatekeeper: Arc<dyn Gatekeeper>) -> Self {
        let mode = AuthMode::Plain;
        Self { gatekeeper, mode }
    }

    /// Creates the guard of a TLS listener. `devices` authenticates client certificates. The rate
    /// limit is per caller.
    pub fn secure(
        gatekeeper: Arc<dyn Gatekeeper>,
        access_control: Arc<AccessControl>,
        requests_per_minute: u32,
    ) -> Self {
        let rate_limiter = Arc::new(RateLimiter::new(requests_per_minute));
        let mode = AuthMode::Secure {
            devices: access_control,
            rates: rate_limiter,
        };
        Self { gatekeeper, mode }
    }

    pub(crate) const fn role(&self) -> ListenerRole {
        match self.mode {
            AuthMode::Plain => ListenerRole::Api,
            AuthMode::Secure { .. } => ListenerRole::SecureApi,
        }
    }

    pub(crate) fn gatekeeper(&self) -> &Arc<dyn Gatekeeper> {
        &self.gatekeeper
    }

    /// Adds authentication and auditing to routes whose handlers authorize requests themselves.
    pub(crate) fn authenticate_routes<S: Clone + Send + Sync + 'static>(
        &self,
        router: Router<S>,
        audit: Arc<Audit>,
        services: Arc<Services>,
    ) -> Router<S> {
        let state = (self.clone(), services);
        router
            .route_layer(middleware::from_fn_with_state(audit, audit::record))
            .route_layer(middleware::from_fn_with_state(
                state,
                authenticate::authenticate,
            ))
    }

    /// Adds authentication, auditing and authorization, in this order, so that the audit log knows
    /// the caller and sees denials.
    pub(crate) fn protect<S: Clone + Send + Sync + 'static>(
        self,
        router: Router<S>,
        audit: Arc<Audit>,
        services: Arc<Services>,
    ) -> Router<S> {
        let auth_services = Arc::clone(&services);
        let authentication =
            middleware::from_fn_with_state((self, auth_services), authenticate::authenticate);
        let authorization = middleware::from_fn_with_state(services, authorize::authorize_request);
        let auditing = middleware::from_fn_with_state(audit, audit::record);
        router
            .route_layer(authorization)
            .route_layer(auditing)
            .route_layer(authentication)
    }
}
