//! Routes of a node that waits before it starts: liveness, readiness and metrics.

use std::sync::Arc;

use axum::{
    Router,
    routing::{any, get},
};
use umbel_services::health::Check;

use super::livez;
use crate::{
    limits::Limits,
    problem::{Kind, Problem},
    server::{ListenerRole, layers, policy::PolicyTable},
};

/// The condition that delays the start of a node.
#[derive(Clone, Copy, Debug)]
pub enum WaitingFor {
    DiskSpace,
    /// The node has yet to join or found a cluster.
    Cluster,
    /// An operator works on the data directory.
    Maintenance,
    /// The node opens its stores and replays its log.
    Startup,
}

/// Serves probes and metrics. All other requests fail with the text from `describe_wait`.
pub fn waiting_router(
    cause: WaitingFor,
    describe_wait: impl Fn() -> String + Send + Sync + 'static,
    metrics: impl Fn() -> String + Send + Sync + 'static,
    limits: &Limits,
) -> Router {
    let (name, kind) = match cause {
        WaitingFor::DiskSpace => ("storage", Kind::StorageFull),
        WaitingFor::Cluster => ("quorum", Kind::NoQuorum),
        WaitingFor::Maintenance => ("maintenance", Kind::NoQuorum),
        WaitingFor::Startup => ("listeners", Kind::NoQuorum),
    };

    let describe_wait = Arc::new(describe_wait);
    let describe_readiness = Arc::clone(&describe_wait);
    let readyz = async move || {
        let check = Check {
            name,
            ok: false,
            detail: describe_readiness(),
        };
        super::readiness_response(vec![check], Vec::new())
    };
    let reject_request = async move || Problem::new(kind).with_detail(describe_wait());
    let metrics = Arc::new(metrics);
    let metrics = async move || super::metrics_response(metrics());

    let router = Router::new()
        .route("/livez", get(livez))
        .route("/readyz", get(readyz))
        .route("/metrics", get(metrics))
        .route("/{*path}", any(reject_request));
    layers::with_middleware(router, PolicyTable::default(), ListenerRole::Api, limits)
}
