//! What nodes say to each other about heartbeats.

use serde::{Deserialize, Serialize};
use umbel_core::{
    device::{Announcement, Heartbeat},
    ids::DeviceId,
};

use crate::heartbeat::{LastWords, Noted};

/// A question to an owner. The order is part of the format.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Ask {
    /// A device says that it is there.
    Note {
        /// Which.
        device: DeviceId,
        /// By whom, and from where.
        heartbeat: Heartbeat,
        /// What it says besides: a JSON object.
        said: Option<String>,
    },
    /// What a device said last.
    Last(DeviceId),
    /// A message says whether a device is there.
    Announce(DeviceId, Announcement),
}

/// An answer. The order is part of the format.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Told {
    /// It is noted; nothing if there is no such device.
    Noted(Option<Noted>),
    /// This, if it said anything.
    Last(Option<LastWords>),
    /// Its record follows, if it has one.
    Announced,
}
