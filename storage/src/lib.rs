//! Durable storage: an acknowledged write is either read back intact or reported as an error.
//!
//! The *log* (raft-engine) is the source of truth. The *state* (sled) can be rebuilt from it. This
//! crate knows nothing about Raft, actors or topics.

pub mod change_log;
pub mod codec;
pub mod crash;
mod digest;
pub mod ledger;
pub mod log;
pub mod memory;
pub mod metrics;
pub mod nodes;
mod panic_guard;
mod permissions;
pub mod polling;
pub mod record;
pub mod simulation;
pub mod snapshot;
pub mod space;
pub mod state;
pub mod store;
pub mod table;
#[cfg(test)]
mod test_files;
pub mod versions;

pub use ledger::{Ledger, ProposeError, Receipt};
pub use nodes::{Boot, Nodes, Owner, Peer, PeerError, Reachability};
pub use simulation::spawn_blocking;
pub use state::State;
pub use table::{Operation, Pairs, ReadError, Table, Write};
