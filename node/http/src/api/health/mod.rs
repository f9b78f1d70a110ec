//! Health probes and the metrics endpoint.

pub(super) mod model;
pub(super) mod monitoring;
pub(super) mod waiting;

use axum::{
    Json,
    extract::State,
    http::{HeaderValue, StatusCode, header},
    response::{IntoResponse, Response},
};
use umbel_services::{Services, access::Scope, health::Check};

use self::model::{CheckResult, Readiness};
use super::{
    Context,
    input::Parameters,
    openapi::problems::CommonErrors,
    routes::{Route, routes},
};
use crate::problem::Problem;

pub(super) fn routes() -> Vec<Route> {
    routes![livez, readyz, metrics]
}

/// Check that the process is alive.
///
/// The check has no dependencies, so a slow disk never causes a node to be killed.
#[umbel_macros::route(
    get,
    path = "/livez",
    permission = Public,
    open_to_network,
    diagnostic,
    operation_id = "livez",
    tag = "operation",
    responses((status = 200, description = "The process is alive", body = String, content_type = "text/plain"), CommonErrors)
)]
pub(super) async fn livez() -> &'static str {
    "ok"
}

/// The level of detail.
#[derive(umbel_macros::FromQuery, utoipa::IntoParams)]
#[into_params(parameter_in = Query)]
struct ReadinessParams {
    /// Also list the checks that pass. `?verbose` needs no value.
    #[param(pattern = "^(true|false)?$")]
    verbose: Option<String>,
}

/// Check that the node is ready to serve.
///
/// Lists the failing checks, or all checks with `?verbose`.
#[umbel_macros::route(
    get,
    path = "/readyz",
    permission = Public,
    open_to_network,
    diagnostic,
    operation_id = "readyz",
    tag = "operation",
    params(ReadinessParams),
    responses(
        CommonErrors,
        (status = 200, description = "The node is ready", body = Readiness),
        (status = 503, description = "The node is not ready", content(
            (Readiness = "application/json"),
            (crate::problem::ProblemBody = "application/problem+json")
        ))
    )
)]
pub(super) async fn readyz(
    State(context): State<Context>,
    parameters: Parameters,
) -> Result<Response, Problem> {
    let stopping = *context.stop.borrow();
    readiness(&context.services, stopping, &parameters)
}

pub(super) fn readiness(
    services: &Services,
    stopping: bool,
    parameters: &Parameters,
) -> Result<Response, Problem> {
    parameters.allow_only(&["verbose"], &[])?;
    let query: ReadinessParams = parameters.parse()?;
    let verbose = query.verbose.as_deref() == Some("") || parameters.flag("verbose")?;

    let mut checks = (services.health.checks)();
    if stopping {
        checks.push(Check {
            name: "running",
            ok: false,
            detail: "the node is stopping".to_owned(),
        });
    }

    let mut warnings = Vec::new();
    if verbose {
        warnings = (services.health.warnings)();
    } else {
        checks.retain(|check| !check.ok);
    }
    Ok(readiness_response(checks, warnings))
}

/// Builds the readiness response. The node is ready if all checks pass.
pub(super) fn readiness_response(checks: Vec<Check>, warnings: Vec<String>) -> Response {
    let ready = checks.iter().all(|check| check.ok);
    let checks = checks.into_iter().map(|check| CheckResult {
        name: check.name.to_owned(),
        ok: check.ok,
        detail: check.detail,
    });

    let status = if ready {
        StatusCode::OK
    } else {
        StatusCode::SERVICE_UNAVAILABLE
    };
    let readiness = Readiness {
        ready,
        checks: checks.collect(),
        warnings,
    };
    (status, Json(readiness)).into_response()
}

/// Get the node's metrics in the Prometheus text format.
#[umbel_macros::route(
    get,
    path = "/metrics",
    permission = Scoped(Cluster, Read),
    open_to_network,
    diagnostic,
    operation_id = "metrics",
    tag = "operation",
    responses((status = 200, description = "All metrics", body = String, content_type = "text/plain"), CommonErrors)
)]
pub(super) async fn metrics(
    State(context): State<Context>,
    scope: Scope,
) -> Result<Response, Problem> {
    Ok(metrics_response(
        context.services.health.render_metrics(&scope)?,
    ))
}

/// Builds a response in the Prometheus text format.
pub(super) fn metrics_response(metrics: String) -> Response {
    let content_type = HeaderValue::from_static("text/plain; version=0.0.4; charset=utf-8");
    ([(header::CONTENT_TYPE, content_type)], metrics).into_response()
}
