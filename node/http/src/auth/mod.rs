//! Who asks, and what they may do.
//!
//! A request is somebody's before a handler sees it: the guard finds out whose, from a token, a session, a device's
//! certificate, or because it came in where nobody has to say, and puts the [`Principal`] into its extensions
//! (`authenticate`). Then it looks up what the route needs (its `RoutePolicy`) and whether that somebody has it (`authorize`). What a right
//! leaves out of lists and streams is for their handlers ([`Scope`]). Who there is, and what proves it, is decided behind
//! [`Gatekeeper`].

mod authenticate;
mod authorize;
mod cookie;
mod local_only;
mod rate_limit_headers;
mod revalidation;

use std::sync::Arc;

use axum::{Router, middleware};
use umbel_services::{Services, access::Rates, identity::AccessControl, users::Gatekeeper};

use crate::{
    audit::{self, Audit},
    server::Role,
};

pub use self::local_only::Strangers;
pub(crate) use self::{
    authenticate::{Asker, name_requester},
    cookie::{Cookie, LoginCookie, is_own},
};

/// What a listener asks of those who come in.
#[derive(Clone)]
pub struct Guard {
    gatekeeper: Arc<dyn Gatekeeper>,
    entry: Entry,
}

/// How somebody comes in.
#[derive(Clone)]
enum Entry {
    /// Without TLS. Who is on this machine need not say who they are.
    Plain,
    /// Over TLS, and with a proof. Devices have their certificates.
    Secure {
        devices: Arc<AccessControl>,
        rates: Arc<Rates>,
    },
}

impl Guard {
    /// For a listener without TLS.
    pub fn plain(gatekeeper: Arc<dyn Gatekeeper>) -> Self {
        let entry = Entry::Plain;
        Self { gatekeeper, entry }
    }

    /// For a listener with TLS, where `devices` tells whose a client certificate is. Each caller may ask so often in a minute.
    pub fn secure(
        gatekeeper: Arc<dyn Gatekeeper>,
        devices: Arc<AccessControl>,
        requests_per_minute: u32,
    ) -> Self {
        let rates = Arc::new(Rates::new(requests_per_minute));
        let entry = Entry::Secure { devices, rates };
        Self { gatekeeper, entry }
    }

    /// Which server this is for.
    pub(crate) const fn role(&self) -> Role {
        match self.entry {
            Entry::Plain => Role::Api,
            Entry::Secure { .. } => Role::SecureApi,
        }
    }

    /// Who knows people, tokens and sessions.
    pub(crate) fn gatekeeper(&self) -> &Arc<dyn Gatekeeper> {
        &self.gatekeeper
    }

    /// Finds out who asks for routes whose handlers judge that themselves.
    pub(crate) fn recognising<S: Clone + Send + Sync + 'static>(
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
                authenticate::recognise,
            ))
    }

    /// Puts the guard before the routes of a router. The audit log has to know who asks, and hears of refusals: it stands
    /// between the two.
    pub(crate) fn before<S: Clone + Send + Sync + 'static>(
        self,
        router: Router<S>,
        audit: Arc<Audit>,
        services: Arc<Services>,
    ) -> Router<S> {
        let clock = Arc::clone(&services);
        let recognise = middleware::from_fn_with_state((self, clock), authenticate::recognise);
        let permit = middleware::from_fn_with_state(services, authorize::permit);
        let record = middleware::from_fn_with_state(audit, audit::record);
        router
            .route_layer(permit)
            .route_layer(record)
            .route_layer(recognise)
    }
}
