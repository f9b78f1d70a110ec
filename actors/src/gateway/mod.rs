//! The connections of this node, and their reconciliation with the shard owners.

pub(crate) mod activity;
pub(crate) mod concurrency;
pub(crate) mod connect_batches;
pub(crate) mod connections;
pub(crate) mod digest;
pub(crate) mod disconnect_rate;
mod held_connections;
pub(crate) mod reconciliation;
pub(crate) mod rejections;
mod resync_client;
mod resync_owner;
pub(crate) mod rpc;
pub(crate) mod shadow_admission;
mod shadow_backlog;
mod wills;
