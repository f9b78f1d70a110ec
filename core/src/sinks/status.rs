//! How a sink is doing, on one node or on all. These values travel between nodes.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::{ids::NodeId, time::Timestamp};

/// Whether a sink delivers. Of several nodes the last in this order counts.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum State {
    /// Its server took what was sent last.
    #[default]
    Ok,
    /// Its server has not answered yet.
    Starting,
    /// People told it to wait.
    Paused,
    /// The last try failed.
    Failing,
}

/// What went wrong last.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LastError {
    /// When.
    pub at: Timestamp,
    /// Where.
    pub node: NodeId,
    /// What, for people.
    pub detail: String,
}

/// How a sink is doing. Counts of what happened begin at the start of each node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Status {
    /// Whether it delivers.
    pub state: State,
    /// Records in the spool.
    pub waiting: u64,
    /// Their bytes.
    pub waiting_bytes: u64,
    /// What the spool may hold.
    pub spool_bytes_max: u64,
    /// How long the oldest of them has waited.
    pub lag: Duration,
    /// Records that the server took.
    pub delivered: u64,
    /// Messages that came in over a bridge.
    pub received: u64,
    /// Tries that failed.
    pub retries: u64,
    /// Records that were lost: no room, or damage.
    pub dropped: u64,
    /// Records that were left out by rule: expired, or nothing in the sink's format.
    pub skipped: u64,
    /// Records that the server refused, and that are kept.
    pub dead_letters: u64,
    /// When a record was lost last.
    pub last_drop_at: Option<Timestamp>,
    /// What went wrong last, even if it is over.
    pub last_error: Option<LastError>,
}

impl Status {
    /// Adds that of another node.
    pub fn add(&mut self, other: Self) {
        // Who looks at a failing sink wants to know why it fails.
        let rank = |one: &Self| {
            let at = one.last_error.as_ref().map(|error| error.at);
            (one.state == State::Failing, at)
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

/// A record that the server of a sink did not take.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeadLetter {
    /// The id that it has in every delivery.
    pub id: String,
    /// The node that keeps it.
    pub node: NodeId,
    /// When it was given up.
    pub at: Timestamp,
    /// Why.
    pub reason: String,
    /// Whom it is about.
    pub device: Option<String>,
    /// Where it was published.
    pub topic: String,
    /// The stream of a report.
    pub stream: Option<String>,
    /// The beginning of the record, in our format.
    pub payload: String,
}
