//! The log of history erasures, and the erasure of the data that a device's shard holds.

mod client;
pub(crate) mod marker;
mod owner;
pub(crate) mod rebuild;
pub(crate) mod rpc;
mod scrub;
#[cfg(test)]
mod tests;

use umbel_core::ids::ShardId;

pub(crate) const LOG_SHARD: ShardId = ShardId(0);
