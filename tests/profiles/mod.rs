//! Other people's devices as they are on the wire: cameras, controllers and face-recognition boxes.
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
