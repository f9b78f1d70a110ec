//! The documents of the built-in policies.

/// The default for devices.
pub const DEVICE: &str = include_str!("device.json");
/// The default for the apps of the configuration file.
pub const APP: &str = include_str!("app.json");
/// The policy of listeners without authentication.
pub const OPEN: &str = include_str!("open.json");
/// The policy of bootstrap certificates.
pub const CLAIM: &str = include_str!("claim.json");
