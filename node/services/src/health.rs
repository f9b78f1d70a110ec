//! Readiness checks, warnings and metrics of this node.

/// One thing that has to be well before this node can serve.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Check {
    /// Stable name, for example `storage`.
    pub name: &'static str,
    /// Whether it is well.
    pub ok: bool,
    /// What is wrong, or how well it is.
    pub detail: String,
}

/// Callbacks into the process that hosts the services.
pub struct HealthProbes {
    /// Everything that has to be well before the node can serve.
    pub checks: Box<dyn Fn() -> Vec<Check> + Send + Sync>,
    /// What somebody has to see to although the node serves.
    pub warnings: Box<dyn Fn() -> Vec<String> + Send + Sync>,
    /// All metrics in the Prometheus text format.
    pub metrics: Box<dyn Fn() -> String + Send + Sync>,
}
