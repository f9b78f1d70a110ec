//! Heartbeat responses and stored heartbeat payloads.
//!
//! These types are also sent between nodes ([`crate::heartbeats::rpc`]), so fields may only be
//! appended.

use serde::{Deserialize, Serialize};
use umbel_core::time::Timestamp;

/// The response to a recorded heartbeat.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct HeartbeatAck {
    pub configuration: Configuration,
    /// The payload was dropped because the table is full.
    #[serde(rename = "is_unkept")]
    pub is_payload_dropped: bool,
}

/// The configuration status returned to a device.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Configuration {
    /// The desired version.
    pub version: Option<String>,
    /// The device has a change left to apply.
    #[serde(rename = "is_waiting")]
    pub has_pending_change: bool,
}

/// The payload of a device's last heartbeat.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct HeartbeatPayload {
    /// Time of receipt.
    pub at: Timestamp,
    /// A JSON object.
    pub json: String,
}
