//! Readiness checks, warnings and metrics of this node.

use crate::{access::Scope, error::ServiceError};

/// A readiness check.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Check {
    /// Stable name, for example `storage`.
    pub name: &'static str,
    pub ok: bool,
    /// Human-readable status or cause of the failure.
    pub detail: String,
}

/// Callbacks into the process that hosts the services.
pub struct HealthProbes {
    /// Runs the readiness checks.
    pub checks: Box<dyn Fn() -> Vec<Check> + Send + Sync>,
    /// Returns problems that need attention but do not affect readiness.
    pub warnings: Box<dyn Fn() -> Vec<String> + Send + Sync>,
    /// All metrics in the Prometheus text format.
    pub metrics: Box<dyn Fn() -> String + Send + Sync>,
}

impl HealthProbes {
    /// Rejects a caller with a device scope.
    pub fn render_metrics(&self, scope: &Scope) -> Result<String, ServiceError> {
        scope.require_unrestricted("metrics")?;
        Ok((self.metrics)())
    }
}
