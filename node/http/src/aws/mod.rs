//! The AWS `IoT` data plane for unmodified AWS clients, and the control plane ([`control`]) on the
//! same port.

use std::sync::Arc;

use axum::{Router, extract::Request, middleware, routing::get};
use umbel_pki::sigv4::Signature;
use umbel_services::Services;

use self::error::Exception;
use crate::{
    downloads,
    limits::Limits,
    server::{ListenerRole, layers, policy::PolicyTable},
};

pub use self::control::Control;
pub(crate) use self::error::AwsError;

mod call;
mod catalog;
mod certificates;
mod connections;
mod control;
mod data;
mod endpoint;
mod error;
mod event_configurations;
mod groups;
mod index;
mod input;
mod names;
mod pagination;
mod policies;
mod provisioning;
mod publish;
mod retained;
mod rollouts;
mod routes;
mod rules;
mod shadows;
mod tags;
mod thing_types;
mod things;
mod wire;

/// Builds the router. Without `control`, it accepts no signed requests.
pub fn aws_router(services: Arc<Services>, control: Option<Control>, limits: &Limits) -> Router {
    let mut policies = PolicyTable::default();
    let router = match control {
        Some(control) => control.router(Arc::clone(&services), limits, &mut policies),
        None => routes::router(data::policy_routes(), &mut policies),
    };
    let artifact_store = Arc::clone(&services.cluster.0.artifacts);
    let policy_routing = middleware::from_fn_with_state(
        (services, data::policy_routes().into()),
        data::route_policy_callers,
    );
    let router = router
        .route_layer(policy_routing)
        .route(downloads::PATH, get(downloads::serve));

    let router = layers::with_middleware(router, policies, ListenerRole::Aws, limits);
    downloads::with_verification(router, artifact_store, limits)
        .layer(middleware::from_fn(crate::auth::cors::allow_all))
}

/// Returns the error for a signed request with an unknown path. `ResourceNotFoundException` would
/// make a script assume that its resource does not exist.
pub(crate) fn unknown_operation(request: &Request) -> Option<AwsError> {
    Signature::read(request.headers()).ok()??;
    let method = request.method();
    let path = request.uri().path();
    let message = format!("Umbel does not implement this call of AWS IoT: {method} {path}");
    Some(AwsError::new(Exception::UnknownOperation, message))
}
