//! Response types of the readiness probe.

use serde::Serialize;
use utoipa::ToSchema;

/// The readiness of this node.
#[derive(Debug, Serialize, ToSchema)]
pub(crate) struct Readiness {
    /// Whether all checks pass.
    pub ready: bool,
    /// The failing checks, or all checks with `?verbose`.
    pub checks: Vec<CheckResult>,
    /// With `?verbose`: problems that need attention but do not affect readiness, such as an expired certificate.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    #[schema(required = false)]
    pub warnings: Vec<String>,
}

/// The result of a readiness check.
#[derive(Debug, Serialize, ToSchema)]
pub(crate) struct CheckResult {
    /// The stable name of the check.
    pub name: String,
    /// Whether the check passes.
    pub ok: bool,
    /// The problem, or details of the healthy state.
    pub detail: String,
}
