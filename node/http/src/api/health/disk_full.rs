//! What a node answers that waits for room on its disk before it starts: that it lives, what it waits for, and its metrics.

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
    server::{Role, layers, policy::PolicyTable},
};

/// The probes of a node that has nothing else to show yet. Whoever asks for more is told that its disk is full, and what
/// `waits_for` says.
pub fn waiting_router(
    waits_for: impl Fn() -> String + Send + Sync + 'static,
    metrics: impl Fn() -> String + Send + Sync + 'static,
    limits: &Limits,
) -> Router {
    let waits_for = Arc::new(waits_for);
    let readiness = Arc::clone(&waits_for);
    let readyz = async move || {
        let check = Check {
            name: "storage",
            ok: false,
            detail: readiness(),
        };
        super::report(vec![check], Vec::new())
    };
    let refuse = async move || Problem::new(Kind::StorageFull).with_detail(waits_for());
    let metrics = Arc::new(metrics);
    let metrics = async move || super::page(metrics());
    let router = Router::new()
        .route("/livez", get(livez))
        .route("/readyz", get(readyz))
        .route("/metrics", get(metrics))
        .route("/{*path}", any(refuse));
    layers::around(router, PolicyTable::default(), Role::Api, limits)
}
