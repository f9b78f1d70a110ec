//! Presence of devices that send heartbeats instead of holding a connection.

mod client;
#[cfg(test)]
pub(crate) mod cluster_tests;
pub(crate) mod model;
mod owner;
pub(crate) mod payloads;
pub(crate) mod rpc;
#[cfg(test)]
mod tests;
pub(crate) mod timeout;
