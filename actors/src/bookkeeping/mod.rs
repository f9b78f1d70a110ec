//! Small, bounded in-memory tables. They depend on neither shards nor actors.

pub(crate) mod admission;
pub(crate) mod congestion;
pub(crate) mod deduplication;
pub(crate) mod enrolment_locks;
pub(crate) mod gateway_counts;
pub(crate) mod gateway_sweep;
pub(crate) mod incarnations;
pub(crate) mod lease_gaps;
pub(crate) mod lost_gateways;
pub(crate) mod pending_commits;
pub(crate) mod presence_counts;
pub(crate) mod quarantine;
pub(crate) mod restart_policy;
pub(crate) mod takeover_limit;
pub(crate) mod timers;
pub(crate) mod wills;
