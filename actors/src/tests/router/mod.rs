//! Behaviour of the cluster's face: who is asked, what is applied once, and what becomes of those whose node is gone.

mod audit;
mod certificates;
mod configurations;
mod heartbeats;
mod index;
mod kv;
mod large_shards;
mod net;
mod overload;
mod presence;
mod reports;
mod routing;
mod schedule;
mod stale_connections;
mod wills;
