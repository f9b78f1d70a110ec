//! The data plane of AWS `IoT` for unmodified AWS clients, and its control plane ([`control`]) on the same port.
//!
//! Who calls the data plane is known from the client certificate, and every operation is judged by the caller's policy before
//! anything is looked up: what is forbidden and what does not exist look the same to those who may not ask.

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
    server::{Peer, Role, layers, policy::PolicyTable},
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

/// What handlers need.
#[derive(Clone)]
struct Plane {
    services: Arc<Services>,
}

/// The data plane as a router, for whoever shows a certificate that `identify` knows; and the control plane, if there is to be
/// one.
pub fn aws_router(services: Arc<Services>, control: Option<Control>, limits: &Limits) -> Router {
    let plane = Plane {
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
            .route(jobs_data::ALL, jobs.clone())
            .route(jobs_data::ONE, jobs),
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
    layers::around(router, policies, Role::Aws, limits)
}

/// What a signed request hears whose path is none of ours. `ResourceNotFoundException` would tell a script that what it wants to
/// delete is gone, or that it has to create what it looks for.
pub(crate) fn unknown_operation(request: &Request) -> Option<AwsError> {
    signature::Signature::read(request.headers()).ok()??;
    let (method, path) = (request.method(), request.uri().path());
    let why = format!("Umbel does not implement this call of AWS IoT: {method} {path}");
    Some(AwsError::new(Exception::UnknownOperation, why))
}

/// Puts the [`Caller`] where handlers find it.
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
