//! The `umbel` program: edges, composition, configuration, start and drain.
//!
//! Deliberately absent: domain decisions. [`compose`] puts the rooms together; everything else here reads what people wrote
//! or tells them what is.

mod backup;
mod cautions;
pub mod cli;
pub mod clock;
pub mod compose;
pub mod config;
pub mod datadir;
pub mod dev;
mod membership;
mod ports_file;
mod preflight;
mod private;
mod recover;
mod renewal;
mod run;
mod systemd;
pub mod telemetry;
#[cfg(test)]
mod tests;
pub mod threads;

pub use self::run::main;
