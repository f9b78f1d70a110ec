//! The alerts of the cluster, as the owner of the first shard has them in memory.

use umbel_core::{alert::Alerts, ids::Term};

/// What is stored, and what the evaluations of this term have added.
#[derive(Default)]
pub(crate) struct HeldAlerts {
    /// None before they are read, and after a commit that failed.
    pub(crate) alerts: Option<(Term, Alerts)>,
    /// A commit may still be on its way, so that the rows cannot be read yet.
    pub(crate) is_in_doubt: bool,
}
