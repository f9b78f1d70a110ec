//! The `umbel` program: edges, composition, configuration, start and drain.
//!
//! Deliberately absent: domain decisions. [`compose`] puts the rooms together; everything else here reads what people wrote
//! or tells them what is.

mod alerts;
mod authorities;
mod backup;
mod cameras;
mod catalog;
mod cautions;
mod certificates;
pub mod cli;
pub mod clock;
pub mod compose;
pub mod config;
mod configurations;
pub mod datadir;
pub mod dev;
mod history;
pub mod identity;
mod key_maker;
mod media;
mod membership;
mod operator;
mod peers;
pub mod people;
mod ports_file;
mod preflight;
mod private;
mod provisioning;
mod recover;
mod renewal;
mod rollouts;
mod run;
mod secrets;
mod sinks;
mod sites;
mod systemd;
pub mod telemetry;
pub mod threads;

pub use run::main;
