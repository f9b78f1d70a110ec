//! The device's side and the site's side: the edge library, its Python package, and sites that are cut off.
#![expect(
    clippy::unwrap_used,
    clippy::indexing_slicing,
    reason = "a test fails by panicking"
)]

mod device;
mod python;
mod sites;
