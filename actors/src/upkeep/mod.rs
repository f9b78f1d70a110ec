//! Background maintenance on a shard owner: it loads and unloads shards, fires timers, detects
//! clients of failed gateways, distributes configurations and deletes expired data.

mod garbage_collection;
pub(crate) mod gateway_sweep;
mod ownership;
mod pacing;
pub(crate) mod recovery;
pub(crate) mod timer;
