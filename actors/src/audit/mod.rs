//! The audit log, which is spread over all shards.

mod client;
pub(crate) mod owner;
pub(crate) mod rpc;
#[cfg(test)]
mod tests;
