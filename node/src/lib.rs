//! The `umbel` program: listeners, composition, configuration, start-up and drain.
//!
//! This crate contains no domain logic. [`compose`] wires the components together. The other
//! modules read user input or report state.

mod backup;
pub mod cli;
pub mod clock;
pub mod compose;
pub mod config;
pub mod datadir;
pub mod dev;
mod init;
mod maintenance;
mod membership;
mod ports_file;
mod preflight;
mod private;
mod recover;
mod reload;
mod renewal;
mod run;
mod shutdown;
mod supervisor;
mod systemd;
pub mod telemetry;
#[cfg(test)]
mod tests;
pub mod threads;
mod warnings;

pub use self::run::{main, main_with};
