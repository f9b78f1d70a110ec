//! Decides which load a node sheds near its memory limit, and names the causes of overload.

mod cause;

pub use self::cause::Cause;

/// A stage ends this many percentage points below its start, so that it does not flap.
const HYSTERESIS_PERCENT: u64 = 3;

/// The stages of load shedding. Each includes the earlier ones. The number is a metric value.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[repr(u8)]
pub enum Stage {
    Normal = 0,
    Uploads = 1,
    Connections = 2,
    Messages = 3,
    Subscribers = 4,
}

impl Stage {
    /// Each stage, with the percentage of the memory limit at which it starts.
    const STARTS: [(Self, u64); 4] = [
        (Self::Uploads, 80),
        (Self::Connections, 85),
        (Self::Messages, 90),
        (Self::Subscribers, 95),
    ];

    /// The stage that follows this one at the given usage.
    #[must_use]
    pub fn next(self, usage: MemoryUsage) -> Self {
        let is_reached = |(stage, threshold_percent): &(Self, u64)| {
            let hysteresis = if *stage <= self {
                HYSTERESIS_PERCENT
            } else {
                0
            };
            usage.percent() >= threshold_percent - hysteresis
        };
        let highest = Self::STARTS.into_iter().rfind(is_reached);
        highest.map_or(Self::Normal, |(stage, _)| stage)
    }
}

/// Memory that the kernel cannot reclaim, and its limit, in bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MemoryUsage {
    pub used_bytes: u64,
    pub limit_bytes: u64,
}

impl MemoryUsage {
    pub fn percent(self) -> u64 {
        self.used_bytes.saturating_mul(100) / self.limit_bytes.max(1)
    }
}

/// A kind of load that a node can shed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Load {
    /// Events, attachments and imports. They are large, and their senders retry.
    Uploads,
    /// Subscribers whose backlog does not move. They go early, because rejecting other load would
    /// never free their queues.
    StalledSubscribers,
    /// New MQTT connections.
    Connections,
    /// MQTT publishes.
    Messages,
    /// HTTP requests, and the shadow requests and events that other gateways have admitted.
    Requests,
    /// All subscribers with a backlog, which other nodes keep filling.
    SlowSubscribers,
}

impl Load {
    pub const ALL: [Self; 6] = [
        Self::Uploads,
        Self::StalledSubscribers,
        Self::Connections,
        Self::Messages,
        Self::Requests,
        Self::SlowSubscribers,
    ];

    /// The first stage that sheds this load.
    pub const fn stage(self) -> Stage {
        match self {
            Self::Uploads | Self::StalledSubscribers => Stage::Uploads,
            Self::Connections => Stage::Connections,
            Self::Messages | Self::Requests => Stage::Messages,
            Self::SlowSubscribers => Stage::Subscribers,
        }
    }

    /// The name in metrics and logs.
    pub const fn label(self) -> &'static str {
        match self {
            Self::Uploads => "uploads",
            Self::StalledSubscribers => "stalled_subscribers",
            Self::Connections => "connections",
            Self::Messages => "messages",
            Self::Requests => "requests",
            Self::SlowSubscribers => "slow_subscribers",
        }
    }
}

/// The error message for rejected load.
pub const LOW_MEMORY: &str = "this node is near its memory limit: retry later, or use another node";

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stages_start_in_order_and_end_below_their_start() {
        let mut stage = Stage::Normal;
        let stages = [79, 80, 85, 90, 95, 92, 91, 86, 77, 76, 79, 300, 0].map(|used| {
            stage = stage.next(MemoryUsage {
                used_bytes: used,
                limit_bytes: 100,
            });
            stage as u8
        });
        assert_eq!(stages, [0, 1, 2, 3, 4, 4, 3, 2, 1, 0, 0, 4, 0]);
    }
}
