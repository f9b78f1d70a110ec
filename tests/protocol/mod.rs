//! Byte-level MQTT tests for cases that well-behaved clients never produce.
#![expect(clippy::indexing_slicing, reason = "a test fails by panicking")]

mod malformed;
mod presence;
mod protocol_errors;
mod redelivery;
