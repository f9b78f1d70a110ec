//! The interface between sinks and their node.

use futures_util::future::BoxFuture;
use umbel_core::{
    ids::{Name, NodeId},
    message::Message,
    sinks::Sink,
    time::Timestamp,
};

/// Services that the node provides to sinks.
pub trait Host: Send + Sync + 'static {
    fn node(&self) -> NodeId;
    /// Reads the clock that timestamps messages.
    fn now(&self) -> Timestamp;
    /// Returns the level of free disk space. May block.
    fn disk_headroom(&self) -> DiskHeadroom;
    /// Loads a sink with its secrets decrypted.
    fn open(&self, sink: Name) -> BoxFuture<'_, Result<DecryptedSink, String>>;
    /// Returns whether this is the one node that receives messages from other brokers.
    fn runs_inbound_bridges(&self) -> bool;
    /// Publishes a message from a bridge. Messages keep the order in which these futures are first
    /// polled.
    fn publish(&self, message: Message) -> BoxFuture<'_, Result<(), BridgePublishError>>;
    /// Reads a value that all nodes share.
    fn shared_value<'a>(&'a self, key: &'a str) -> BoxFuture<'a, Result<Option<String>, String>>;
    /// Stores such a value. Returns `false` if the current one is not `expected`.
    fn swap_shared_value<'a>(
        &'a self,
        key: &'a str,
        expected: Option<String>,
        value: String,
    ) -> BoxFuture<'a, Result<bool, String>>;
    /// Returns the retained message of a topic. `None` also means that it cannot be read.
    fn retained<'a>(&'a self, _topic: &'a str) -> BoxFuture<'a, Option<Message>> {
        Box::pin(std::future::ready(None))
    }
}

/// The settings needed to connect a sink.
#[derive(Clone, Debug)]
pub struct DecryptedSink {
    /// The sink, with decrypted secrets.
    pub sink: Sink,
    /// Unique ID of this cluster.
    pub cluster_name: String,
}

/// Failure to publish a message from another broker.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum BridgePublishError {
    /// Permanent rejection.
    Refused(String),
    /// A limit was reached, and retries did not help.
    Busy(String),
    /// The outcome is unknown: the message may have been published, or may be later.
    Unavailable(String),
}

/// Free disk space, relative to the reserve below which shadows cannot be written.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DiskHeadroom {
    /// Spools may grow.
    Plenty,
    /// Spools keep their current size.
    Tight,
    /// Spools shrink to the minimum that a sink with a reachable destination needs.
    Short,
    /// Spools accept no records.
    None,
}

impl DiskHeadroom {
    /// Minimum distance between two levels, so that a small reserve is not overshot.
    const STEP_BYTES_MIN: u64 = 16 << 20;

    /// Classifies the free space. Spools drop records only to protect `reserve_bytes`. They stop
    /// growing before `history_free_bytes_min`, where other stores start evicting. Unknown free space never
    /// causes deletion.
    pub fn from_free_bytes(
        free_bytes: Option<u64>,
        reserve_bytes: u64,
        history_free_bytes_min: u64,
    ) -> Self {
        let Some(free) = free_bytes else {
            return Self::Tight;
        };

        let step_bytes = Self::STEP_BYTES_MIN.max(reserve_bytes / 4);
        let short_threshold = reserve_bytes.saturating_add(step_bytes);
        if free < reserve_bytes {
            Self::None
        } else if free < short_threshold {
            Self::Short
        } else if free
            < short_threshold
                .max(history_free_bytes_min)
                .saturating_add(step_bytes)
        {
            Self::Tight
        } else {
            Self::Plenty
        }
    }
}
