//! Outputs of the stream pipeline: sinks on the gateway, and history on the shard owner.

use std::{future::Future, pin::Pin};

use super::Report;
use crate::{
    ids::{ClientId, DeviceId},
    message::Message,
};

/// A message is not known to be on disk, so its publisher must get no acknowledgment. It may still
/// be written, in whole or in part.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct NotStored;

/// Resolves when a message is in the spools of its sinks, or a full spool has applied its overflow
/// policy. Dropping the future does not cancel the write.
pub type SpoolFuture = Pin<Box<dyn Future<Output = Result<(), SpoolRetry>> + Send>>;

/// Repeats the failed writes of a message, and keeps waiting for the slow ones.
pub struct SpoolRetry(Box<dyn FnOnce() -> SpoolFuture + Send>);

impl SpoolRetry {
    pub fn new(retry: impl FnOnce() -> SpoolFuture + Send + 'static) -> Self {
        Self(Box::new(retry))
    }

    pub fn start(self) -> SpoolFuture {
        self.0()
    }
}

/// Waits for all writes. A retry covers only those that failed.
pub fn join_spools(mut writes: Vec<SpoolFuture>) -> SpoolFuture {
    if writes.len() == 1 {
        return writes.remove(0);
    }

    Box::pin(async move {
        let mut retries = Vec::new();
        for write in writes {
            retries.extend(write.await.err());
        }
        if retries.is_empty() {
            return Ok(());
        }
        Err(SpoolRetry::new(|| {
            join_spools(retries.into_iter().map(SpoolRetry::start).collect())
        }))
    })
}

/// Receives the result of a history write. Must not block. Dropping it means [`NotStored`].
pub type OnStored = Box<dyn FnOnce(Result<(), NotStored>) + Send>;

/// A message that matched a stream, with its decoded reports.
#[derive(Clone, Copy, Debug)]
pub struct StreamOutput<'a> {
    /// The name of the stream.
    pub stream: &'a str,
    /// The names of the sinks that the stream lists. May be empty.
    pub sinks: &'a [String],
    /// The original message.
    pub message: &'a Message,
    /// The device that the message is about, if known.
    pub device: Option<&'a DeviceId>,
    /// Empty if decoding failed.
    pub reports: &'a [Report],
    /// Set for the single report of an F2 controller's sensor.
    pub ids: Option<&'a RowIds>,
}

/// The IDs of a report in the F2 controller metadata.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RowIds {
    /// The `deviceid` of the controller.
    pub controller: i32,
    /// The `deviceid` of the sensor.
    pub device: i32,
    /// The `datapointid` of each reading, in their order.
    pub datapoints: Vec<i32>,
}

/// The interface to a node's sinks. Both methods are called on the publisher's task in message
/// order and must not block. The message is acknowledged after the returned future resolves. `None`
/// means there is nothing to wait for.
pub trait SinkPort: Send + Sync {
    /// Called once for each stream that matches a message.
    fn offer(&self, output: StreamOutput<'_>) -> Option<SpoolFuture>;

    /// Called once for every message that enters the cluster at this node, including
    /// cluster-generated messages and those that match no stream. Must be very cheap for messages
    /// that match no sink.
    fn tap(&self, message: &Message) -> Option<SpoolFuture>;

    /// Whether the bridge that publishes under this ID receives from its broker. `None` while it connects.
    fn is_bridge_connected(&self, publisher: &ClientId) -> Option<bool>;

    /// Whether an `in` mapping of that bridge produces a local topic. `None` if this node does not run the bridge.
    fn bridge_maps_to(&self, publisher: &ClientId, topic: &str) -> Option<bool>;
}

/// A report on its way to history.
#[derive(Debug)]
pub struct SequencedReport {
    pub report: Report,
    /// Orders and distinguishes a device's reports of one millisecond. Each retry by the gateway
    /// has the same value, on any owner.
    pub sequence: u64,
}

/// The interface to a node's history store.
pub trait HistoryPort: Send + Sync {
    /// Appends reports of devices that this node owns, in arrival order per device. Must not block:
    /// overflow is dropped and counted. A report may be duplicated after a shard moves.
    ///
    /// `on_stored` gets `Ok` once all reports would survive the death of the process.
    fn append(&self, reports: Vec<SequencedReport>, on_stored: Option<OnStored>);
}
