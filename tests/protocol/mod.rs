//! The wire, byte by byte, where well-behaved clients do not go.
#![expect(clippy::indexing_slicing, reason = "a test fails by panicking")]

mod malformed;
mod presence;
mod protocol_errors;
mod redelivery;
