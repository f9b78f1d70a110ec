//! What nodes say to each other about heartbeats.

use serde::{Deserialize, Serialize};
use umbel_core::{
    device::{Announcement, Heartbeat},
    ids::{DeviceId, NodeId},
};

use super::model::{LastWords, Noted};
use crate::{
    fleet::LocalFleet,
    model::Refused,
    responses,
    rpc::{Rpc, Target, macros::requests},
};

requests! {
    pub enum HeartbeatRequest -> HeartbeatResponse {
        Record(RecordHeartbeat) since V0_2,
        GetLast(GetLastHeartbeat) since V0_2,
        Announce(AnnouncePresence) since V0_2,
    }
}

responses! {
    #[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
    pub enum HeartbeatResponse {
        /// It is noted; nothing if there is no such device.
        Recorded(Option<Noted>),
        /// This, if it said anything.
        Last(Option<LastWords>),
        /// Its record follows, if it has one.
        Announced(()),
    }
}

/// A device says that it is there.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecordHeartbeat {
    /// Which.
    pub device: DeviceId,
    /// By whom, and from where.
    pub heartbeat: Heartbeat,
    /// What it says besides: a JSON object.
    pub said: Option<String>,
}

impl Rpc for RecordHeartbeat {
    type Reply = Option<Noted>;

    fn target(&self) -> Target<'_> {
        // The owner does not wait for a recovering shard: the device sends another heartbeat.
        Target::Node
    }

    async fn handle(self, fleet: &LocalFleet, _: NodeId) -> Result<Self::Reply, Refused> {
        fleet
            .heartbeat(&self.device, self.heartbeat, self.said)
            .await
    }
}

/// What a device said last.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct GetLastHeartbeat {
    pub device: DeviceId,
}

impl Rpc for GetLastHeartbeat {
    type Reply = Option<LastWords>;

    fn target(&self) -> Target<'_> {
        Target::key(self.device.as_str())
    }

    async fn handle(self, fleet: &LocalFleet, _: NodeId) -> Result<Self::Reply, Refused> {
        fleet.last_words(&self.device)
    }
}

/// A message says whether a device is there.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AnnouncePresence {
    pub device: DeviceId,
    pub announcement: Announcement,
}

impl Rpc for AnnouncePresence {
    type Reply = ();

    fn target(&self) -> Target<'_> {
        Target::key(self.device.as_str())
    }

    async fn handle(self, fleet: &LocalFleet, _: NodeId) -> Result<Self::Reply, Refused> {
        fleet.announce(&self.device, self.announcement).await
    }
}
