//! Reports and messages on their way to Kafka, Postgres, webhooks and other brokers. Internal to Umbel.
//!
//! ```text
//! publisher ─▶ Sinks ─▶ Queue (memory) ─▶ Spool (disk) ─▶ delivery ─▶ kafka | postgres | webhook | bridge
//!                                           dead letters ◀─┘
//! ```
//!
//! Every node delivers what was published to it. A record leaves its spool when the server has taken or refused it: at least
//! once, and in the order of its arrival for each device. A publisher waits for the spool's file and never for a server.
//!
//! Deliberately absent: the catalog, the cluster and the clock, which [`Host`] stands for.

mod bridge;
mod classify;
mod connection;
mod delivery;
mod f2;
mod format;
mod host;
mod kafka;
pub mod metrics;
mod postgres;
mod queue;
mod record;
mod sinks;
mod spool;
mod stats;
mod webhook;

pub use connection::check;
pub use host::{Host, NotPublished, Opened, Room};
pub use sinks::{Defined, Sinks};
