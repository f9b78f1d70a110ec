//! The size of the cluster and its settings, as the seed chooses them.

use std::time::Duration;

use rand::{random_bool, random_range};
use umbel_core::{ids::NodeId, topic::DeviceTopics};
use umbel_engine::EngineConfig;

use crate::trace;

/// Shorter than the default, so that some faults outlast it.
pub(crate) const GRACE: Duration = Duration::from_secs(8);
/// The size of a persistent queue under overload. Only floods reach it.
pub(crate) const STORED_BYTES_MAX: usize = 32 * 1024;

#[derive(Clone, Copy, Debug)]
#[expect(clippy::struct_excessive_bools, reason = "independent settings")]
pub(crate) struct Settings {
    pub(crate) nodes: u64,
    pub(crate) shards: u16,
    pub(crate) replicas: u8,
    /// The time that each machine runs before the next one. It is also the minimum network latency.
    pub(crate) step: Duration,
    /// Floods fill the queues of devices, and bursts exceed the limits of owners.
    pub(crate) overload: bool,
    pub(crate) small_change_log: bool,
    tiny_queues: bool,
    frequent_snapshots: bool,
    short_lived_actors: bool,
}

impl Settings {
    pub(crate) fn choose() -> Self {
        let choose = |name, probability| {
            let is_on = random_bool(probability);
            trace::count(format_args!("setting: {name}"), is_on.into());
            is_on
        };
        let nodes = if choose("five nodes", 0.25) { 5 } else { 3 };
        Self {
            nodes,
            replicas: if nodes == 5 && choose("five replicas", 0.4) {
                5
            } else {
                3
            },
            shards: random_range(1..=3),
            step: Duration::from_millis(if choose("short steps", 0.1) { 2 } else { 10 }),
            overload: choose("overload", 0.3),
            small_change_log: choose("small change log", 0.25),
            tiny_queues: choose("tiny queues", 0.25),
            frequent_snapshots: choose("frequent snapshots", 0.5),
            short_lived_actors: choose("short-lived actors", 0.3),
        }
    }

    pub(crate) fn cluster(self, node: NodeId) -> umbel_cluster::Config {
        let mut config = umbel_cluster::Config::new(node, self.shards);
        if self.tiny_queues {
            config.limits.queue_commands_max = 4;
            config.limits.batch_commands_max = 2;
        }
        if self.frequent_snapshots {
            config.snapshots.entries = 20;
            config.snapshots.tail_entries = 1;
            config.snapshots.peer_tail_entries = 2;
        }
        config
    }

    pub(crate) fn engine(self) -> EngineConfig {
        let mut config = EngineConfig::default();
        config.fleet.rules.grace_period = GRACE;
        // No clock jump may expire a cursor.
        config.fleet.changes.retention = Duration::MAX;
        if self.small_change_log {
            config.fleet.changes.bytes_max = 24 << 10;
        }
        // Chosen at each start, so that the setting changes and the nodes disagree.
        if random_bool(0.6) {
            let patterns = ["ordered/{client}/#", "flood/{client}/#"];
            config.broker.device_topics = DeviceTopics::parse(&patterns).expect("valid patterns");
        }
        if self.tiny_queues {
            config.fleet.device_in_flight_max = 2;
        }
        if self.overload {
            config.fleet.shard_in_flight_max = 12;
            config.broker.stored_bytes_max = STORED_BYTES_MAX as u64;
        }
        if self.tiny_queues || self.overload {
            config.broker.inflight_max = 1;
            config.broker.queue_messages_max = 8;
        }
        if self.short_lived_actors {
            config.fleet.sleep_after = Duration::from_millis(100);
        }
        config
    }
}
