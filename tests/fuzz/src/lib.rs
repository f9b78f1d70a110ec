//! Fuzz targets for code that parses untrusted input.
//!
//! Each target has a `run` function that panics if an invariant is violated and returns whether the
//! input was accepted. libFuzzer calls them from `fuzz_targets/`. The `mutation` test in `tests/`
//! compiles the same files and feeds them deterministic mutations of the same seeds, so every run of the
//! suite tries 30,000 inputs per target.

pub mod device_import;
pub mod mqtt;
pub mod policy;
pub mod profiles;
pub mod queries;
pub mod records;
pub mod rules;
pub mod seeds;
pub mod shadow;
pub mod topics;
