//! What nodes say to each other about the events of devices.

use std::sync::Arc;

use serde::{Deserialize, Serialize};
use umbel_core::{
    events::{Event, FileId, Filter, MediaFile, Outcome, Part, Place, Position},
    ids::{DeviceId, EventId, NodeId, ShardId},
    time::Timestamp,
};

use super::{owner, queries};
use crate::{
    fleet::LocalFleet,
    model::Refused,
    responses,
    rpc::{Rpc, Target, macros::requests},
    shard::Shard,
};

requests! {
    pub enum EventRequest -> EventResponse {
        Shard(EventCall) since V0_2,
        List(ListEvents) since V0_2,
        Count(CountEvents) since V0_2,
        Garbage(ListGarbage) since V0_2,
    }
}

responses! {
    #[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
    pub enum EventResponse {
        /// It is committed.
        Done(()),
        /// It is committed; or there is no such device.
        Written(Option<Written>),
        /// Events.
        Page(EventPage),
        /// Numbers of events.
        Counts(Vec<(DeviceId, u64)>),
        /// Files that events hold.
        Held(Vec<FileId>),
        /// Files that none holds, and which shard says so.
        Garbage(Vec<(ShardId, FileId)>),
    }
}

/// What is wanted of one shard. Each may be asked twice. The order is part of the format.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum EventOperation {
    /// Merges parts into the events of a device.
    Write(DeviceId, Vec<Part>),
    /// One event.
    Get(DeviceId, EventId),
    /// Events of a device in the order of arrival: after a number, at most so many.
    Arrivals(DeviceId, u64, u32),
    /// Events in the order of their last changes: after a revision, at most so many.
    Changes(u64, u32),
    /// Deletes the events of these numbers.
    Delete(Vec<u64>),
    /// Which of these files an event holds, once all writes that came before are settled.
    Held(Vec<FileId>),
    /// These files are deleted.
    Collected(Vec<MediaFile>),
}

/// What became of parts.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Written {
    /// Of each, in their order.
    pub outcomes: Vec<Outcome>,
    /// Those of their files that events hold. The others are doubles, or were rejected.
    pub held: Vec<FileId>,
}

/// Events, the latest first.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct EventPage {
    /// The events. There may be few or none, and still a next page.
    pub events: Vec<Event>,
    /// Where the next page begins (before it), if there may be more.
    pub next: Option<Position>,
}

/// To the owner of one shard.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct EventCall {
    pub shard: ShardId,
    pub operation: EventOperation,
}

impl Rpc for EventCall {
    type Reply = EventResponse;

    fn target(&self) -> Target<'_> {
        Target::Shard(self.shard)
    }

    fn is_write(&self) -> bool {
        matches!(
            self.operation,
            EventOperation::Write(..) | EventOperation::Delete(_)
        )
    }

    async fn handle(self, fleet: &LocalFleet, _: NodeId) -> Result<Self::Reply, Refused> {
        let shard = fleet.numbered(self.shard).ok_or(Refused::NotOwner)?;
        Box::pin(owner::of_shard(fleet, &shard, self.operation)).await
    }
}

/// Events of some shards, the latest first.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ListEvents {
    /// Of which.
    pub shards: Vec<ShardId>,
    /// Which.
    pub filter: Filter,
    /// Before this one.
    pub before: Option<Position>,
    /// At most so many.
    pub limit: u32,
}

impl Rpc for ListEvents {
    type Reply = EventPage;

    async fn handle(self, fleet: &LocalFleet, _: NodeId) -> Result<Self::Reply, Refused> {
        let read = move |shards: &[Arc<Shard>]| {
            queries::page(shards, &self.filter, self.before, self.limit as usize)
        };
        fleet.read_all(&self.shards, read).await
    }
}

/// How many events devices have since a time, as far as they are of these shards.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CountEvents {
    pub shards: Vec<ShardId>,
    pub devices: Vec<DeviceId>,
    pub since: Timestamp,
}

impl Rpc for CountEvents {
    type Reply = Vec<(DeviceId, u64)>;

    async fn handle(self, fleet: &LocalFleet, _: NodeId) -> Result<Self::Reply, Refused> {
        let read = move |shards: &[Arc<Shard>]| queries::counts(shards, self.devices, self.since);
        fleet.read_all(&self.shards, read).await
    }
}

/// Some of the files at a place that events of these shards held, and hold no more.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ListGarbage {
    pub shards: Vec<ShardId>,
    pub place: Place,
}

impl Rpc for ListGarbage {
    type Reply = Vec<(ShardId, FileId)>;

    async fn handle(self, fleet: &LocalFleet, _: NodeId) -> Result<Self::Reply, Refused> {
        let read = move |shards: &[Arc<Shard>]| queries::garbage(shards, self.place);
        fleet.read_all(&self.shards, read).await
    }
}
