//! The owners' part of the sync between a site and the cloud.
//!
//! A shard that follows a site ([`marks`]) writes, in the commit of each change to one of its items, the item's replica and one entry
//! of the site's outbox, in the place of the item's entry before ([`track`]). An entry goes when the other end has acknowledged it,
//! so there is no cursor, and the outbox is what is still to be sent ([`tasks`]). What comes in goes through the device's actor
//! (`device/sync.rs`) or the lock of the lists (`fleet/list_sync/sync.rs`). The rules are [`umbel_core::site_sync`].

pub(crate) mod marks;
pub(crate) mod reads;
pub(crate) mod rows;
pub(crate) mod tasks;
pub(crate) mod terms;
pub(crate) mod track;
