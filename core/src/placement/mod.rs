//! Shard placement, and the steps that converge on it.
//!
//! [`target()`] computes the desired assignments from the map alone. [`next_steps`] compares the
//! map with the observed state and returns a few actions. Both are total and stateless, so a new
//! driver can finish an interrupted change.
//!
//! # Invariants
//! * Every shard has as many replicas as possible, up to the configured number.
//! * Replicas are spread as evenly over zones as possible.
//! * Nodes in one zone differ by at most one replica.
//! * A replica moves only to satisfy another invariant, and a target is a fixed point.
//! * A step never reduces a group's voters because a node is unavailable.
//! * A replica becomes a voter only after it has caught up.

mod balance;
mod group;
mod links;
mod owners;
mod quorum;
mod steps;
mod target;
#[cfg(test)]
mod tests;

pub use links::{Link, LinkCheck, LinkReport, LinkStatus, LinkTracker, Partition};
pub use quorum::groups_needing_node;
pub use steps::{
    Limits, Observed, ObservedGroup, ObservedNode, Step, holds_no_replicas, moving_shard_count,
    next_steps,
};
pub use target::{REPLICAS, Target, VOTERS_MAX, replica_count, target};
