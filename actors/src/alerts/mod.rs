//! Alerts: device surveys on every shard owner, and the alert state in the first shard.

pub(crate) mod client;
pub(crate) mod owner;
pub(crate) mod rpc;
#[cfg(test)]
mod tests;
