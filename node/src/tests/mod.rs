//! Tests that start a whole node in this process.

mod oidc;
