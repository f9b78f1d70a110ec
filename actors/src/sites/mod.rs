//! The shard owner's side of the sync between an edge site and the cloud.
//!
//! A shard that tracks a site ([`state`]) adds two rows to every commit that changes an item of the
//! site: the item's replica, and an outbox entry that replaces the item's previous entry
//! ([`change_tracking`]). An entry is deleted when the peer acknowledges it, so the outbox holds
//! exactly the pending changes and needs no cursor ([`bulk`]). Incoming changes go through the
//! device's actor (`device/sync.rs`) or the enrollment list lock (`lists/replication.rs`). The
//! merge rules are in [`umbel_core::sites`].

mod bulk;
pub(crate) mod change_tracking;
pub(crate) mod client;
#[cfg(test)]
mod cluster_tests;
pub(crate) mod erasure;
pub(crate) mod merge_rules;
mod owner;
mod queries;
pub(crate) mod rows;
pub(crate) mod rpc;
pub(crate) mod state;
#[cfg(test)]
mod tests;

pub use self::rpc::{
    BatchOrder, Change, ConflictPage, Incoming, LinkedSite, OutboxBatch, Task, Ticket, Verdict,
};
