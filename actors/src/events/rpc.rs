//! What nodes say to each other about the events of devices.

use serde::{Deserialize, Serialize};
use umbel_core::{
    event::{Event, EventId, FileId, Filter, MediaFile, Outcome, Part, Place, Position},
    ids::{DeviceId, ShardId},
    time::Timestamp,
};

/// A question to owners. The order is part of the format.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Ask {
    /// To the owner of one shard.
    Of(ShardId, Request),
    /// Events of some shards, the latest first.
    List {
        /// Of which.
        shards: Vec<ShardId>,
        /// Which.
        filter: Filter,
        /// Before this one.
        before: Option<Position>,
        /// At most so many.
        limit: u32,
    },
    /// How many events devices have since a time, as far as they are of these shards.
    Counts(Vec<ShardId>, Vec<DeviceId>, Timestamp),
    /// Some of the files at a place that events of these shards held, and hold no more.
    Garbage(Vec<ShardId>, Place),
}

/// What is wanted of one shard. Each may be asked twice. The order is part of the format.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Request {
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

/// An answer. The order is part of the format.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Told {
    /// It is committed.
    Done,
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

impl Ask {
    pub(super) const fn is_change(&self) -> bool {
        matches!(self, Self::Of(_, Request::Write(..) | Request::Delete(_)))
    }
}
