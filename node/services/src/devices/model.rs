//! Device values that the feed and the HTTP API share.

use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use umbel_core::device::{Attributes, Presence};
use utoipa::ToSchema;

/// The presence state of a device, according to its shard owner.
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, ToSchema,
)]
#[serde(rename_all = "lowercase")]
pub enum State {
    /// The device is registered but has never connected.
    Never,
    /// The device is connected, or sends heartbeats.
    Online,
    /// The device's gateway failed, and the grace period has not ended.
    Stale,
    /// The device is disconnected.
    Offline,
}

impl From<Presence> for State {
    fn from(presence: Presence) -> Self {
        match presence {
            Presence::Never => Self::Never,
            Presence::Online => Self::Online,
            Presence::Stale => Self::Stale,
            Presence::Offline => Self::Offline,
        }
    }
}

/// Parses a presence state.
pub fn presence(name: &str) -> Option<Presence> {
    [
        Presence::Never,
        Presence::Online,
        Presence::Stale,
        Presence::Offline,
    ]
    .into_iter()
    .find(|presence| presence.as_str() == name)
}

/// The classic shadow's name in our API.
pub const CLASSIC: &str = "$classic";

/// The merge patch that turns empty attributes into `attributes`.
pub fn as_patch(attributes: &Attributes) -> Value {
    let empty_values = [Value::Null, json!(false), json!([]), json!({})];
    let mut patch = attributes.to_patch();
    patch.retain(|_, value| !empty_values.contains(value));
    Value::Object(patch)
}
