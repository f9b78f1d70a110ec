//! Delivery of reports and messages to Kafka, Postgres, webhooks and other brokers. Internal to
//! Umbel.
//!
//! ```text
//! publisher ─▶ Sinks ─▶ Queue (memory) ─▶ Spool (disk) ─▶ delivery ─▶ kafka | postgres | webhook | bridge
//!                                           dead letters ◀─┘
//! ```
//!
//! Each node delivers the messages that were published to it. A record leaves the spool once the
//! destination has accepted or rejected it. Delivery is at least once, in arrival order per device.
//! A publisher waits for the spool write, never for a destination.
//!
//! [`Host`] abstracts the catalog, the cluster and the clock.

mod aws;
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
mod rule_result;
mod sinks;
mod spool;
mod stats;
mod webhook;

pub use connection::check;
pub use host::{BridgePublishError, DecryptedSink, DiskHeadroom, Host};
pub use queue::handover::Backlog;
pub use sinks::{SinkDefinition, Sinks};
pub use spool::{Losses, Position as SpoolPosition, Spool, SpoolBatch};
