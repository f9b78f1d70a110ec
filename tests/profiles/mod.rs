//! Wire-level tests for third-party devices: cameras, controllers and face-recognition boxes.
#![expect(
    clippy::unwrap_used,
    clippy::indexing_slicing,
    reason = "a test fails by panicking"
)]

mod cameras;
mod controllers;
mod events;
mod faces;
mod mapping;
