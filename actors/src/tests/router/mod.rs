//! Behaviour of the cluster's face: who is asked, what is applied once, and what becomes of those whose node is gone.

mod index;
mod large_shards;
pub(crate) mod net;
mod overload;
mod presence;
mod routing;
mod schedule;
mod stale_connections;
mod wills;
