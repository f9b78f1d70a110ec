//! Where reports leave the pipeline: to sinks at the gateway, to history at the device's owner.

use std::{future::Future, pin::Pin};

use super::Report;
use crate::{ids::DeviceId, message::Message};

/// Ready when a message is in the spools of its sinks, or was given up and counted. It cannot fail: a sink never refuses a
/// device. Dropping it takes nothing back.
pub type Spooled = Pin<Box<dyn Future<Output = ()> + Send>>;

/// A message that a stream took, and what became of it.
#[derive(Clone, Copy, Debug)]
pub struct Offer<'a> {
    /// The name of the stream.
    pub stream: &'a str,
    /// The names of the sinks that the stream lists. May be empty.
    pub sinks: &'a [String],
    /// As it was published.
    pub message: &'a Message,
    /// The device that it is about, if that could be told.
    pub device: Option<&'a DeviceId>,
    /// Empty if it did not decode.
    pub reports: &'a [Report],
    /// Of the one report of an F2 controller's sensor.
    pub ids: Option<&'a RowIds>,
}

/// What the metadata of F2 controllers calls the parts of a report.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RowIds {
    /// The `deviceid` of the controller.
    pub controller: i32,
    /// That of the sensor.
    pub device: i32,
    /// The `datapointid` of each reading, in their order.
    pub datapoints: Vec<i32>,
}

/// The sinks of a node. Both calls are made on the publisher's task, in the order of its messages, and must not block.
/// The acknowledgement of the message waits for what they return; `None` says that there is nothing to wait for.
pub trait SinkPort: Send + Sync {
    /// Once for each stream that takes a message.
    fn offer(&self, offer: Offer<'_>) -> Option<Spooled>;

    /// Once for every message that enters the cluster at this node, also those of the cluster itself, whether a stream
    /// takes it or not. Has to be next to free for messages that no sink wants.
    fn tap(&self, message: &Message) -> Option<Spooled>;
}

/// The history of a node.
pub trait HistoryPort: Send + Sync {
    /// Reports of devices that this node owns, each device's in the order of their arrival. Must not block: what does not
    /// fit is dropped and counted. After a shard moved, a report may come a second time.
    fn append(&self, reports: Vec<Report>);
}
