//! Who asks, and what they may do.
//!
//! A request is somebody's before a handler sees it: the guard finds out whose, from a token, a session, a device's
//! certificate, or because it came in where nobody has to say, and puts the `Principal` into its extensions
//! (`authenticate`). Then it looks up what the route needs (its `RoutePolicy`) and whether that somebody has it (`authorize`). What a right
//! leaves out of lists and streams is for their handlers (`Scope`). Who there is, and what proves it, is decided behind
//! [`Gatekeeper`].

mod authenticate;
mod authorize;
mod cookie;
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
};

/// The access control of one listener.
#[derive(Clone)]
pub struct Guard {
    gatekeeper: Arc<dyn Gatekeeper>,
    entry: AuthMode,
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
    /// For a listener without TLS.
    pub fn plain(gatekeeper: Arc<dyn Gatekeeper>) -> Self {
        let entry = AuthMode::Plain;
        Self { gatekeeper, entry }
    }

    /// Creates the guard of a TLS listener. `devices` authenticates client certificates. The rate
    /// limit is per caller.
    pub fn secure(
        gatekeeper: Arc<dyn Gatekeeper>,
        devices: Arc<AccessControl>,
        requests_per_minute: u32,
    ) -> Self {
        let rates = Arc::new(RateLimiter::new(requests_per_minute));
        let entry = AuthMode::Secure { devices, rates };
        Self { gatekeeper, entry }
    }

    pub(crate) const fn role(&self) -> ListenerRole {
        match self.entry {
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
        let clock = Arc::clone(&services);
        let recognise = middleware::from_fn_with_state((self, clock), authenticate::authenticate);
        let permit = middleware::from_fn_with_state(services, authorize::permit);
        let record = middleware::from_fn_with_state(audit, audit::record);
        router
            .route_layer(permit)
            .route_layer(record)
            .route_layer(recognise)
    }
}
