//! Tests of the fleet router: routing, deduplication and node failure.

mod index;
mod large_shards;
pub(crate) mod net;
mod overload;
mod presence;
mod routing;
mod schedule;
mod stale_connections;
mod storms;
mod wills;
