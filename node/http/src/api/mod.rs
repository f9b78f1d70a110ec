//! Umbel's HTTP API. The OpenAPI document is generated from this code.
//!
//! The classic shadow is called `$classic` here, because `classic` is a valid name for a named
//! shadow.

use std::{sync::Arc, time::Duration};

use axum::{
    Extension, Router,
    extract::{Request, State},
    http::{Method, Uri},
    middleware,
    routing::get,
};
use tokio::sync::watch;
use umbel_core::quota::Quota;
use umbel_services::{
    Services,
    access::{ByteRate, Permit, Pool, Principal, RateLimiter, Requester, Shares},
    users::Gatekeeper,
};

use self::routes::Route;
use umbel_services::access::Share;

use crate::{
    audit::Audit,
    auth::{Guard, identify_requester},
    downloads,
    limits::Limits,
    problem::Problem,
    server::ConnectionHandle,
    server::{ListenerRole, layers, policy::PolicyTable},
};

pub use self::health::{
    monitoring::monitoring_router,
    waiting::{WaitingFor, waiting_router},
};
pub(crate) use self::{events::download::respond_with, faces::errors::Dialect, input::PathParams};

mod alerts;
mod artifacts;
mod audit;
mod authorizers;
mod body;
mod cameras;
pub(crate) mod catalog;
mod certificates;
mod changes;
pub(crate) mod clients;
mod cluster;
mod configurations;
mod controllers;
mod customers;
mod device_import;
pub(crate) mod devices;
mod diagnostics;
mod events;
mod faces;
pub(crate) mod feed;
mod fleet;
mod health;
pub(crate) mod history;
mod import;
mod input;
mod lists;
mod openapi;
mod profiles;
mod provisioning;
mod rollouts;
mod routes;
mod rules;
pub(crate) mod shadows;
mod shared_subscriptions;
mod sinks;
mod sites;
mod streams;
mod users;

/// Some routes under this prefix collide with possible device IDs.
const DEVICES: &str = "/api/v1/devices/";

/// State shared by the handlers.
#[derive(Clone)]
struct Context {
    services: Arc<Services>,
    gatekeeper: Arc<dyn Gatekeeper>,
    limits: Arc<Limits>,
    /// Set on the TLS listener.
    is_secure: bool,
    /// Rate limit for rejections at the provisioning endpoints, per certificate.
    rejection_limiter: Arc<RateLimiter>,
    /// Device counts, shared by concurrent requests.
    summaries: Arc<fleet::Summaries>,
    /// Parsed rollouts, cached from the last listing.
    rollouts: Arc<rollouts::overview::RolloutCache>,
    /// Memory budget for streamed request bodies.
    body_budget: events::large_body::Budget,
    imports: device_import::ImportSlots,
    /// One permit per event stream.
    streams: Arc<Pool>,
    /// Event data by device.
    event_rate: Arc<ByteRate>,
    /// Becomes `true` on shutdown, to close streams that would otherwise never end.
    stop: watch::Receiver<bool>,
}

impl Context {
    /// A slot for an event stream or an export.
    fn stream_slot(&self, principal: &Principal) -> Result<Permit, Problem> {
        Ok(self.streams.take(&Requester::for_principal(principal), 1)?)
    }

    /// An event stream is mostly idle, so it counts as an MQTT connection while those have room.
    fn event_stream_slot(
        &self,
        principal: &Principal,
        connection: Option<Extension<ConnectionHandle>>,
    ) -> Result<(Share, Option<Permit>), Problem> {
        let requester = Requester::for_principal(principal);
        let share = self.streams.shares.take(&requester, 1)?;
        if let Some(Extension(connection)) = connection
            && let Some(descriptor) = self.limits.borrow_descriptor()
        {
            connection.detach(descriptor);
            return Ok((share, None));
        }
        let permit = self.streams.take_with(share.clone(), &requester, 1)?;
        Ok((share, Some(permit)))
    }
}

/// Builds the API router, protected by `guard`. Event streams end when `stop` becomes true.
pub fn router(
    services: Arc<Services>,
    guard: Guard,
    limits: &Limits,
    stop: watch::Receiver<bool>,
) -> Router {
    let audit = Audit::start(Arc::clone(&services), limits, stop.clone());
    let context = Context {
        services: Arc::clone(&services),
        gatekeeper: Arc::clone(guard.gatekeeper()),
        is_secure: guard.role() == ListenerRole::SecureApi,
        rejection_limiter: Arc::new(RateLimiter::new(provisioning::attempt::REFUSALS_PER_MINUTE)),
        summaries: Arc::default(),
        body_budget: events::large_body::Budget::new(limits),
        imports: device_import::ImportSlots::default(),
        rollouts: Arc::default(),
        streams: Arc::new(Pool::new(
            Shares::new(Quota::Streams, limits.quotas.streams)
                .with_trusted(&limits.trusted_callers, limits.streams_max),
            limits.streams_max,
            limits.quotas.reserved_streams,
            "too many event streams and exports",
        )),
        event_rate: Arc::new(ByteRate::new(
            Quota::EventRate,
            limits.quotas.event_bytes_per_minute,
            Duration::from_mins(1),
        )),
        limits: Arc::new(limits.clone()),
        stop,
    };

    let mut policies = PolicyTable::default();
    let router = routes::router(table(), &mut policies);
    let role = guard.role();
    let tls_routes = match role {
        ListenerRole::SecureApi => guard
            .authenticate_routes(
                routes::router(provisioning::est::routes(), &mut policies),
                Arc::clone(&audit),
                Arc::clone(&services),
            )
            .route_layer(middleware::map_response(
                provisioning::est::render_plain_error,
            ))
            .merge(sites::exchange()),
        ListenerRole::Api
        | ListenerRole::Camera
        | ListenerRole::Aws
        | ListenerRole::F2Certificates
        | ListenerRole::Monitoring => Router::new(),
    };

    let requester_layer = middleware::map_request_with_state(guard.clone(), identify_requester);
    let artifact_store = Arc::clone(&services.cluster.0.artifacts);
    let router = guard
        .protect(router, audit, services)
        .route("/api/openapi.json", get(openapi::get))
        .route("/api/problems/{slug}", get(openapi::problems::explain))
        .merge(tls_routes)
        .merge(crate::console::routes(role))
        .with_state(context);
    let router = layers::with_middleware(router, policies, role, limits);
    let router = downloads::with_verification(router, artifact_store, limits);

    let faces_prefix: Arc<str> = limits.faces_prefix.as_str().into();
    // These layers run before routing.
    let router = Router::new()
        .fallback_service(router)
        .layer(requester_layer)
        .layer(middleware::map_request_with_state(faces_prefix, rewrite));
    if role == ListenerRole::SecureApi {
        router.layer(middleware::from_fn(crate::auth::cors::allow_bearer_tokens))
    } else {
        router
    }
}

/// Rewrites path aliases, and disambiguates device IDs that equal a route name.
async fn rewrite(State(faces_prefix): State<Arc<str>>, mut request: Request) -> Request {
    let device_path = escape_ambiguous_device_id(&request).map(|name| format!("{DEVICES}{name}"));
    let (canonical_path, dialect) =
        faces::paths::route(request.method(), request.uri().path(), &faces_prefix).unzip();
    let camera_dialect = cameras::is_route(request.uri().path()).then_some(Dialect::Camera);
    if let Some(dialect) = dialect.or(camera_dialect) {
        request.extensions_mut().insert(dialect);
    }

    if let Some(path) = device_path
        .or(canonical_path)
        .filter(|path| path != request.uri().path())
    {
        let query = request.uri().query();
        let query = query.map_or_else(String::new, |query| format!("?{query}"));
        let mut parts = request.uri().clone().into_parts();
        parts.path_and_query = format!("{path}{query}").parse().ok();
        if let Ok(uri) = Uri::from_parts(parts) {
            *request.uri_mut() = uri;
        }
    }
    request
}

/// If the request addresses a device whose ID equals a route name, returns the ID with its first
/// letter percent-encoded, so that the route does not match.
fn escape_ambiguous_device_id(request: &Request) -> Option<&'static str> {
    let is_read = [Method::GET, Method::HEAD].contains(request.method());
    let query = request.uri().query().unwrap_or_default();
    let has_parameter = |key: &str| {
        let mut parameters = form_urlencoded::parse(query.as_bytes());
        is_read && parameters.any(|(name, _)| name == key)
    };

    let (is_route, escaped_id) = match request.uri().path().strip_prefix(DEVICES)? {
        "register" => (request.method() == Method::POST, "%72egister"),
        "count" => (has_parameter("q"), "%63ount"),
        "counts" => (has_parameter("by"), "%63ounts"),
        _ => return None,
    };
    (!is_route).then_some(escaped_id)
}

/// Lists the routes of all features.
pub(crate) fn table() -> Vec<Route> {
    let features = [
        alerts::routes(),
        artifacts::routes(),
        audit::routes(),
        cameras::routes(),
        catalog::routes(),
        certificates::routes(),
        changes::routes(),
        clients::routes(),
        shared_subscriptions::routes(),
        cluster::routes(),
        configurations::routes(),
        controllers::routes(),
        customers::routes(),
        device_import::routes(),
        devices::routes(),
        diagnostics::routes(),
        events::routes(),
        faces::routes(),
        feed::routes(),
        fleet::routes(),
        health::routes(),
        history::routes(),
        import::routes(),
        lists::routes(),
        profiles::routes(),
        provisioning::routes(),
        rollouts::routes(),
        rules::routes(),
        shadows::routes(),
        sinks::routes(),
        sites::routes(),
        streams::routes(),
        users::routes(),
    ];
    features.into_iter().flatten().collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::server::policy::prelude::*;

    #[test]
    fn undeclared_routes_have_no_policy() {
        let mut policies = PolicyTable::default();
        drop(routes::router(table(), &mut policies));
        assert!(policies.get(&Method::GET, "/api/v1/secrets").is_none());
        assert!(
            policies
                .get(&Method::POST, "/api/v1/devices/{id}")
                .is_none()
        );
        assert!(
            policies
                .get(&Method::HEAD, "/api/v1/devices/{id}")
                .is_some()
        );
        let roles = policies.get(&Method::PUT, "/api/v1/roles/{name}").unwrap();
        assert_eq!(roles.permission, Scoped(Catalog(Kind::Role), Write));
        assert_eq!(roles.audit, Some(("role", "change").into()));
        assert!(!roles.open_to_network);
    }

    #[test]
    fn no_route_is_added_to_those_open_to_the_network() {
        let open = table()
            .into_iter()
            .filter(|route| route.policy.open_to_network);
        assert_eq!(open.count(), 26);
    }
}
