//! Black-box tests: real processes and real clients. They share one binary, so that they are linked once and run in parallel.
//!
//! A test that needs root or an outside program is a system test: it has `#[ignore = "system: …"]`, and `.ci/system` runs it.

mod clients;
mod cluster;
mod console;
mod durability;
mod edge;
mod kafka_consumer;
mod mutation;
mod operation;
mod permissions;
mod profiles;
mod protocol;
mod released;
mod rules;
mod sinks;
