//! What sinks need of the node that runs them.

use futures_util::future::BoxFuture;
use umbel_core::{
    ids::{Name, NodeId},
    message::Message,
    sinks::Sink,
    time::Timestamp,
};

/// The node.
pub trait Host: Send + Sync + 'static {
    /// Its number.
    fn node(&self) -> NodeId;
    /// The time, by the clock that stamps messages.
    fn now(&self) -> Timestamp;
    /// How much of its disk is left. May block.
    fn room(&self) -> Room;
    /// A sink with its secrets plain, or why that cannot be had now.
    fn open(&self, sink: Name) -> BoxFuture<'_, Result<Opened, String>>;
    /// Whether it is the one node that takes messages in from other brokers.
    fn takes_inbound(&self) -> bool;
    /// Publishes what came over a bridge. Messages keep the order in which these futures are first polled.
    fn publish(&self, message: Message) -> BoxFuture<'_, Result<(), NotPublished>>;
}

/// What it takes to connect.
#[derive(Clone, Debug)]
pub struct Opened {
    /// The sink, with its secrets plain.
    pub sink: Sink,
    /// The same on all nodes of this cluster, and on no other.
    pub cluster: String,
}

/// Why a message from another broker was not published.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum NotPublished {
    /// It never will be.
    Refused(String),
    /// A bound was reached, which may pass in a moment.
    Busy(String),
    /// It may have been, or may be later.
    Unavailable(String),
}

/// How near the disk is to the reserve below which shadows cannot be written.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Room {
    /// Spools may grow.
    Plenty,
    /// They stay as large as they are.
    Tight,
    /// They shrink to what a sink needs whose server is there.
    Short,
    /// They take nothing.
    None,
}

impl Room {
    /// Least distance between two steps, so that a small reserve is not jumped over.
    const STEP_BYTES_MIN: u64 = 16 << 20;

    /// By the free bytes of a disk. Spools give up records only for `reserve_bytes`, and do not grow into `others_bytes`, where
    /// others would begin to give up theirs. A disk that does not say what is free is no reason to delete anything.
    pub fn of(free_bytes: Option<u64>, reserve_bytes: u64, others_bytes: u64) -> Self {
        let Some(free) = free_bytes else {
            return Self::Tight;
        };
        let step = Self::STEP_BYTES_MIN.max(reserve_bytes / 4);
        let short = reserve_bytes.saturating_add(step);
        if free < reserve_bytes {
            Self::None
        } else if free < short {
            Self::Short
        } else if free < short.max(others_bytes).saturating_add(step) {
            Self::Tight
        } else {
            Self::Plenty
        }
    }
}
