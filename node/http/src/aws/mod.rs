//! The AWS `IoT` data plane for unmodified AWS clients, and the control plane ([`control`]) on the
//! same port.
//!
//! Data plane callers authenticate with a client certificate. Each operation is authorized before
//! any lookup, so an unauthorized caller cannot learn whether a resource exists.

use std::sync::Arc;

use axum::{
    Extension, Router,
    extract::{Request, State},
    middleware::{self, Next},
    response::{IntoResponse, Response},
    routing::{any, get, post},
};
use umbel_services::{Services, identity::AccessControl};

use self::{error::Exception, rollouts::jobs_data};
use crate::{
    limits::Limits,
    server::{ListenerRole, Peer, layers, policy::PolicyTable},
};

pub use self::control::Control;
pub(crate) use self::error::AwsError;

mod call;
mod catalog;
mod certificates;
mod connections;
mod control;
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
mod shadows;
mod signature;
mod tags;
mod thing_types;
mod things;
mod wire;

/// State shared by the handlers.
#[derive(Clone)]
struct DataPlane {
    services: Arc<Services>,
}

/// Builds the router for the data plane, authenticated by `identify`, and for the optional control
/// plane.
pub fn aws_router(services: Arc<Services>, control: Option<Control>, limits: &Limits) -> Router {
    let plane = DataPlane {
        services: Arc::clone(&services),
    };
    let authenticate = middleware::from_fn_with_state(Arc::clone(&services.identity), authenticate);
    let jobs = any(jobs_data::by_certificate)
        .layer(authenticate.clone())
        .with_state(plane.clone());
    let mut policies = PolicyTable::default();
    let jobs_and_control = match control {
        Some(control) => control
            .router(services, limits, &mut policies)
            .route_layer(middleware::from_fn_with_state(jobs, jobs_data::divert)),
        None => Router::new()
            .route(jobs_data::JOBS_PATH, jobs.clone())
            .route(jobs_data::JOB_PATH, jobs),
    };
    let router = Router::new()
        .route(
            "/things/{thing}/shadow",
            get(shadows::get)
                .post(shadows::update)
                .delete(shadows::delete),
        )
        .route(
            "/api/things/shadow/ListNamedShadowsForThing/{thing}",
            get(shadows::list_named),
        )
        .route("/topics/{*topic}", post(publish::publish))
        .route("/retainedMessage", get(retained::list))
        .route("/retainedMessage/{*topic}", get(retained::get))
        .route(
            "/connections/{client}",
            get(connections::get).delete(connections::delete),
        )
        .route(
            "/connections/{client}/subscriptions",
            get(connections::subscriptions),
        )
        .route("/connections/{client}/messages", post(connections::send))
        .route_layer(authenticate)
        .with_state(plane)
        .merge(jobs_and_control);
    layers::with_middleware(router, policies, ListenerRole::Aws, limits)
}

/// Returns the error for a signed request with an unknown path. `ResourceNotFoundException` would
/// make a script assume that its resource does not exist.
pub(crate) fn unknown_operation(request: &Request) -> Option<AwsError> {
    signature::Signature::read(request.headers()).ok()??;
    let (method, path) = (request.method(), request.uri().path());
    let why = format!("Umbel does not implement this call of AWS IoT: {method} {path}");
    Some(AwsError::new(Exception::UnknownOperation, why))
}

/// Adds the caller to the request's extensions.
async fn authenticate(
    State(identify): State<Arc<AccessControl>>,
    peer: Option<Extension<Peer>>,
    mut request: Request,
    next: Next,
) -> Response {
    let caller = match &peer {
        Some(Extension(peer)) if !peer.certificates.is_empty() => {
            identify.identify(&peer.certificates).await
        },
        Some(_) | None => Ok(None),
    };
    let caller = match caller {
        Ok(Some(caller)) => caller,
        Ok(None) => return AwsError::new(Exception::Forbidden, "Forbidden").into_response(),
        Err(refused) => return AwsError::from(refused).into_response(),
    };
    request.extensions_mut().insert(caller);
    next.run(request).await
}
