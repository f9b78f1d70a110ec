//! Rebuilds the messages that a device has missed from stored state: deltas, commands and job
//! notifications.
//!
//! The broker detects a loss and chooses the time of the resend. It cannot detect what a failed owner
//! did not publish, so each new owner also [scans](scan) its shadows.

mod client;
mod owner;
pub(crate) mod rpc;
mod scan;
