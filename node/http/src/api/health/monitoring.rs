//! The monitoring listener: probes and metrics without the API, for Prometheus and load balancers.

use std::sync::Arc;

use axum::{Router, routing::get};
use tokio::sync::watch;
use umbel_services::Services;

use crate::{
    api::input::Parameters,
    limits::Limits,
    server::{ListenerRole, layers, policy::PolicyTable},
};

/// Serves `/livez`, `/readyz` and `/metrics`, and nothing else. `/readyz` fails once `stop` is true.
pub fn monitoring_router(
    services: Arc<Services>,
    limits: &Limits,
    stop: watch::Receiver<bool>,
) -> Router {
    let readiness_services = Arc::clone(&services);
    let readyz = async move |parameters: Parameters| {
        let stopping = *stop.borrow();
        super::readiness(readiness_services.as_ref(), stopping, &parameters)
    };
    let metrics = async move || super::metrics_response((services.health.metrics)());

    let router = Router::new()
        .route("/livez", get(super::livez))
        .route("/readyz", get(readyz))
        .route("/metrics", get(metrics));
    layers::with_middleware(
        router,
        PolicyTable::default(),
        ListenerRole::Monitoring,
        limits,
    )
}
