//! The options of the fleet, checked by whoever reads the configuration.

use std::{sync::Arc, time::Duration};

use umbel_core::{device::Rules, events, ids::ClientId};

use crate::bookkeeping::restart_policy::RestartPolicy;

/// A hook that runs before a device's actor decides. Tests make it panic; production has none.
pub type FailPoint = Arc<dyn Fn(&ClientId) + Send + Sync>;

/// How much work the fleet takes on, and for how long it stays awake.
#[derive(Clone)]
pub struct Config {
    /// An actor that holds state hot sleeps after this much idle time. Zero: never.
    pub sleep_after: Duration,
    /// Most actors awake on this node. One costs 7 KB, with a shadow held hot about 11 KB: the default is 220 MB
    /// at worst. It also bounds how many devices are worked on at once.
    pub awake_max: usize,
    /// Requests of one device that may be in flight: as many as a client may send before the first is acknowledged. AWS takes
    /// 10, and a device that comes back with more updates loses the others.
    pub device_in_flight_max: u8,
    /// Commands that may be in flight in one shard.
    pub shard_in_flight_max: usize,
    /// Commands that may be in flight on this node.
    pub node_in_flight_max: usize,
    /// Shadows an awake actor keeps in memory; the others of the device are read again when asked for.
    pub hot_shadows_max: usize,
    /// Most named shadows of one device.
    pub named_shadows_max: usize,
    /// What a failing device actor is granted.
    pub restart: RestartPolicy,
    /// How long a gateway whose link is down has to say which connections it holds, once somebody new owns a shard: time to
    /// link again. Longer would only hide clients that are gone.
    pub resync_within: Duration,
    /// A connect that another node asked for is not worked on any more after this. A third of it may go by before its turn,
    /// and both together are [`crate::Timing::deadline`], after which that node gives it up.
    pub connect_within: Duration,
    /// The rules of the domain: grace, admission, limits of shadows.
    pub rules: Rules,
    /// Devices of which this node keeps what they said with their heartbeats. Two kilobytes each at most, 300 bytes as a rule.
    pub last_words_max: usize,
    /// How long entries of the audit log are kept; zero for ever.
    pub audit_kept: Duration,
    /// How many events of devices are kept.
    pub events: events::Limits,
    /// Devices that this node brings another configuration in a second.
    pub configurations_per_second: u32,
    /// Events kept for readers of the feed.
    pub feed_capacity: usize,
    /// Resolution of the clockwork that drives timers and sleep.
    pub tick: Duration,
    /// Runs before each decision; only for tests of supervision.
    pub fail_point: Option<FailPoint>,
}

impl Default for Config {
    fn default() -> Self {
        Self {
            sleep_after: Duration::from_secs(30),
            awake_max: 20_000,
            device_in_flight_max: 100,
            shard_in_flight_max: 2_048,
            node_in_flight_max: 16_384,
            hot_shadows_max: 16,
            named_shadows_max: 1_000,
            restart: RestartPolicy::default(),
            resync_within: Duration::from_secs(5),
            connect_within: Duration::from_millis(1_500),
            rules: Rules::default(),
            last_words_max: 500_000,
            audit_kept: Duration::from_hours(400 * 24),
            events: events::Limits::default(),
            configurations_per_second: 200,
            feed_capacity: 16_384,
            tick: Duration::from_millis(250),
            fail_point: None,
        }
    }
}

impl std::fmt::Debug for Config {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Config")
            .field("sleep_after", &self.sleep_after)
            .field("awake_max", &self.awake_max)
            .field("device_in_flight_max", &self.device_in_flight_max)
            .field("shard_in_flight_max", &self.shard_in_flight_max)
            .field("node_in_flight_max", &self.node_in_flight_max)
            .field("restart", &self.restart)
            .field("rules", &self.rules)
            .finish_non_exhaustive()
    }
}
