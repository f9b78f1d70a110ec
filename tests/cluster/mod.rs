//! Three nodes that are one broker, and lose nothing when one dies: real processes, real sockets, real faults.
//!
//! Every test waits for states. The guarantees (G) and faults (F) of the reliability page are named where they are shown.
#![expect(
    clippy::unwrap_used,
    clippy::indexing_slicing,
    clippy::panic,
    reason = "a test fails by panicking"
)]

mod alerts;
mod audit;
mod broker;
mod campaign;
mod catalog;
mod certificate_policies;
mod churn;
mod clocks;
mod configurations;
mod dev;
mod diagnostics;
mod disks;
mod first_connect;
mod freshness;
mod gateway;
mod gossip;
mod heartbeats;
mod history;
mod lists;
mod maintenance;
mod owner;
mod partition;
mod pressure;
mod quorum_loss;
mod renewal;
mod revocation;
mod roles;
mod rollouts;
mod search;
mod sessions;
mod settings;
mod slow;
mod streams;
mod support;
mod users;
