//! Delivery of configurations to device shadows.

#[cfg(test)]
mod cluster_tests;
mod delivery;
pub(crate) mod rpc;
pub(crate) mod state;
pub(crate) mod status;
#[cfg(test)]
mod tests;
