//! No caller gets more than it was given: privilege escalation, device scopes, and ports without authentication.
#![expect(
    clippy::unwrap_used,
    clippy::indexing_slicing,
    reason = "a test fails by panicking"
)]

mod cas;
mod client;
mod delegation;
mod edge_sites;
mod fleet;
mod grants;
mod group_policies;
mod management;
mod ports;
mod protected_shadows;
mod rollouts;
mod scopes;
mod search;
mod sweep;
mod withdrawals;
