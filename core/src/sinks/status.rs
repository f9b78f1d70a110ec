//! Sink status, per node or aggregated. These types are sent between nodes.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::{ids::NodeId, time::Timestamp};

/// Delivery state of a sink. Aggregation across nodes takes the last variant in declaration order.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum State {
    /// The server accepted the last delivery.
    #[default]
    Ok,
    /// The server has not responded yet.
    Starting,
    /// Paused by a user.
    Paused,
    /// The last attempt failed.
    Failing,
}

/// The most recent error of a sink.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LastError {
    pub at: Timestamp,
    pub node: NodeId,
    /// Human-readable description.
    pub detail: String,
}

/// State and counters of a sink. A node's counters reset when it restarts.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Status {
    pub state: State,
    /// Records in the spool.
    pub waiting: u64,
    /// Size of the spooled records.
    pub waiting_bytes: u64,
    /// Spool capacity.
    pub spool_bytes_max: u64,
    /// Age of the oldest spooled record.
    pub lag: Duration,
    /// Records accepted by the server.
    pub delivered: u64,
    /// Messages received over a bridge.
    pub received: u64,
    /// Failed attempts.
    pub retries: u64,
    /// Records lost to a full spool or corruption.
    pub dropped: u64,
    /// Records skipped because they expired or have no representation in the sink's format.
    pub skipped: u64,
    /// Stored records that the server rejected.
    pub dead_letters: u64,
    /// Time of the most recent drop.
    pub last_drop_at: Option<Timestamp>,
    /// The most recent error, even if the sink has recovered.
    pub last_error: Option<LastError>,
}

impl Status {
    /// Merges the status of another node.
    pub fn add(&mut self, other: Self) {
        // Prefer the error of a failing node, since it explains the aggregated state.
        let rank = |status: &Self| {
            let error_at = status.last_error.as_ref().map(|error| error.at);
            (status.state == State::Failing, error_at)
        };
        if rank(&other) > rank(self) {
            self.last_error = other.last_error;
        }

        self.state = self.state.max(other.state);
        self.lag = self.lag.max(other.lag);
        self.last_drop_at = self.last_drop_at.max(other.last_drop_at);

        self.waiting += other.waiting;
        self.waiting_bytes += other.waiting_bytes;
        self.spool_bytes_max += other.spool_bytes_max;
        self.delivered += other.delivered;
        self.received += other.received;
        self.retries += other.retries;
        self.dropped += other.dropped;
        self.skipped += other.skipped;
        self.dead_letters += other.dead_letters;
    }
}

/// A record that the sink's server did not accept.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeadLetter {
    /// Record ID, the same in every delivery attempt.
    pub id: String,
    /// The node that stores the record.
    pub node: NodeId,
    /// Time at which delivery was abandoned.
    pub at: Timestamp,
    pub reason: String,
    pub device: Option<String>,
    pub topic: String,
    /// Set if the record is a report.
    pub stream: Option<String>,
    /// The start of the record in the native format.
    pub payload: String,
}
