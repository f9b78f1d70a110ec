//! Prevention of privilege escalation through grants and catalog changes.

mod catalog_changes;
mod client_ids;
mod delegation;
mod grant;
mod group_policies;
mod policies;
mod role_warnings;
mod rollouts;
mod scope_changes;
mod shadow_queries;

pub use client_ids::PolicyEdit;
pub use grant::{EscalationError, Grant};
pub use group_policies::{GroupChange, GroupMember, SharedCertificates};
pub use policies::equivalent_permission;
pub use role_warnings::role_warnings;
