//! The monitoring listener: probes and metrics without the API, for Prometheus and load balancers.

use std::sync::Arc;

use axum::{Router, routing::get};
use tokio::sync::watch;

use super::{health, input::Parameters};
use crate::{edge, limits::Limits, port::Backend, serve::Role};

/// Serves `/livez`, `/readyz` and `/metrics`, and nothing else. `/readyz` fails once `stop` is true.
pub fn monitoring_router(
    backend: Arc<dyn Backend>,
    limits: &Limits,
    stop: watch::Receiver<bool>,
) -> Router {
    let checked = Arc::clone(&backend);
    let readyz = async move |parameters: Parameters| {
        let stopping = *stop.borrow();
        health::readiness(checked.as_ref(), stopping, &parameters)
    };
    let metrics = async move || health::page(backend.metrics());
    let router = Router::new()
        .route("/livez", get(health::livez))
        .route("/readyz", get(readyz))
        .route("/metrics", get(metrics));
    edge::around(router, Role::Monitoring, limits)
}
