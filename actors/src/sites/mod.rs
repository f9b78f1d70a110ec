//! The owners' part of the sync between a site and the cloud.
//!
//! A shard that follows a site ([`state`]) writes, in the commit of each change to one of its items, the item's replica and one entry
//! of the site's outbox, in the place of the item's entry before ([`change_tracking`]). An entry goes when the other end has acknowledged it,
//! so there is no cursor, and the outbox is what is still to be sent ([`bulk`]). What comes in goes through the device's actor
//! (`device/sync.rs`) or the lock of the lists (`lists/replication.rs`). The rules are [`umbel_core::sites`].

mod bulk;
pub(crate) mod change_tracking;
pub(crate) mod client;
pub(crate) mod merge_rules;
mod owner;
mod queries;
pub(crate) mod rows;
pub(crate) mod rpc;
pub(crate) mod state;
#[cfg(test)]
mod tests;

pub use self::rpc::{Change, Collected, ConflictPage, Incoming, Party, Task, Ticket, Verdict};
