//! What is told of heartbeats: to the device that sent one, and to whoever looks at it.
//!
//! These values also travel between nodes ([`crate::heartbeats::rpc`]), so a field is only ever added at the end.

use serde::{Deserialize, Serialize};
use umbel_core::time::Timestamp;

/// A heartbeat is noted.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Noted {
    /// What is to be said of the device's configuration.
    pub configuration: Configuration,
    /// Whether there was no room for what the device said with it.
    pub is_unkept: bool,
}

/// What a device hears of its configuration.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Configuration {
    /// The version that it should have.
    pub version: Option<String>,
    /// Whether it has yet to take something over.
    pub is_waiting: bool,
}

/// What a device said with a heartbeat.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LastWords {
    /// When it came.
    pub at: Timestamp,
    /// A JSON object.
    pub said: String,
}
