//! Prevention of privilege escalation through grants and catalog changes.

mod catalog_changes;
mod client_ids;
mod grant;
mod policies;
mod scope_changes;

pub use client_ids::PolicyEdit;
pub use grant::{EscalationError, Grant};
pub use policies::equivalent_permission;
