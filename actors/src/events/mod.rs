//! Device events and the references to their media files.

pub(crate) mod client;
mod expiry;
mod owner;
mod queries;
pub(crate) mod restore;
pub(crate) mod rows;
pub(crate) mod rpc;
mod sinks;
#[cfg(test)]
mod tests;
mod writer;

/// Maximum queued batches. Each is a commit, so the last waits several seconds on a slow disk.
pub(crate) const WRITE_QUEUE_MAX: usize = 256;
