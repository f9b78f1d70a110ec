//! Tests of the edge library, its Python package, and edge sites that lose their connection.
#![expect(
    clippy::unwrap_used,
    clippy::indexing_slicing,
    reason = "a test fails by panicking"
)]

mod device;
mod python;
mod sites;
