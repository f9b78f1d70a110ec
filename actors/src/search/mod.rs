//! Queries over many devices: lists, counts and maps.

mod client;
mod counts;
mod map;
mod owner;
pub(crate) mod query;
pub(crate) mod reindex;
pub(crate) mod rpc;
mod sorted;
