//! Sinks against real servers that are killed and come back: Postgres, a broker of Kafka's protocol, mosquitto, and an HTTP
//! endpoint that misbehaves on request.
#![expect(
    clippy::unwrap_used,
    clippy::indexing_slicing,
    reason = "a test fails by panicking"
)]

mod bridge;
mod connection_test;
mod kafka;
mod postgres;
mod support;
mod webhook;
