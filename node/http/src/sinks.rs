//! What the API asks about sinks: one narrow trait. Every node has a spool of its own, so each answer is gathered from all.

use std::collections::BTreeMap;

use umbel_core::{
    catalog::Name,
    ids::NodeId,
    sink::{DeadLetter, Status},
};

use crate::port::BoxFuture;

/// What the nodes said together.
#[derive(Debug)]
pub struct Gathered<T> {
    /// Of those that answered.
    pub found: T,
    /// Those that did not.
    pub missing: Vec<NodeId>,
}

/// The sinks of all nodes.
pub trait Sinks: Send + Sync {
    /// How each is doing.
    fn statuses(&self) -> BoxFuture<'_, Gathered<BTreeMap<Name, Status>>>;
    /// Tests the connection from this node. Returns the node's ID and a description of the result.
    fn test(&self, sink: Name) -> BoxFuture<'_, (NodeId, Result<String, String>)>;
    /// The oldest dead letters of one.
    fn dead_letters(&self, sink: Name, limit: usize) -> BoxFuture<'_, Gathered<Vec<DeadLetter>>>;
    /// Puts them into the spools again, and tells how many.
    fn retry_dead_letters(&self, sink: Name) -> BoxFuture<'_, Gathered<u64>>;
    /// Deletes them, and tells how many.
    fn delete_dead_letters(&self, sink: Name) -> BoxFuture<'_, Gathered<u64>>;
}
