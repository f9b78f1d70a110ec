//! Prevention of privilege escalation through grants and catalog changes.

mod catalog_changes;
mod grant;
mod policies;

pub use grant::{EscalationError, Grant};
pub use policies::equivalent_permission;
