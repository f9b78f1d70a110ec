//! In-memory stores for the tests of other crates. They pass the same suites as the real stores.

mod ledger;
mod log;
mod nodes;
mod rows;
mod state;

pub use ledger::MemoryLedger;
pub use log::MemoryLog;
pub use nodes::{MemoryNodes, OneNode};
pub use state::MemoryState;
