//! `umbel-loadtest large-node` at a small size. These tests are in this package because Cargo builds
//! a program only for the integration tests of its own package.
#![expect(
    clippy::unwrap_used,
    clippy::indexing_slicing,
    reason = "a test fails by panicking"
)]

mod phases;
