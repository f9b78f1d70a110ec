//! Three-node cluster tests with real processes, sockets and faults: the nodes act as one broker
//! and lose nothing when one fails.
//!
//! Every test polls for states. Comments name the guarantees (G) and faults (F) of the reliability
//! page that a test covers.
#![expect(
    clippy::unwrap_used,
    clippy::indexing_slicing,
    clippy::panic,
    reason = "a test fails by panicking"
)]

mod alerts;
mod audit;
mod bootstrap;
mod broker;
mod campaign;
mod catalog;
mod certificate_policies;
mod churn;
mod clocks;
mod configurations;
mod demo;
mod dev;
mod diagnostics;
mod disks;
mod first_connect;
mod freshness;
mod gateway;
mod gossip;
mod heartbeats;
mod history;
mod latency;
mod lists;
mod lost_disks;
mod maintenance;
mod owner;
mod partition;
mod pressure;
mod quorum_loss;
mod rebalance;
mod release_hold;
mod removal;
mod renewal;
mod request_context;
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
