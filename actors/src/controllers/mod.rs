//! Metadata and sensor frames of F2 controllers.

pub(crate) mod client;
pub(crate) mod frames;
mod owner;
pub(crate) mod rpc;
