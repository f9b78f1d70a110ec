//! Fleet options. The configuration loader validates them.

use std::{sync::Arc, time::Duration};

use umbel_core::{
    device::Rules, events, ids::ClientId, quota::TrustedNames, timeouts::TimeoutScale,
};

use crate::{LoadShedder, bookkeeping::restart_policy::RestartPolicy, changes::ChangeLogConfig};

/// A hook that runs before a device's actor decides. Tests make it panic; production has none.
pub type FailPoint = Arc<dyn Fn(&ClientId) + Send + Sync>;

/// Limits and timeouts of the device actors.
#[derive(Clone)]
pub struct Config {
    /// Idle time after which an actor with cached state is passivated. Zero disables the timeout.
    pub sleep_after: Duration,
    /// Maximum number of active actors on this node, which also limits how many devices are
    /// processed concurrently.
    ///
    /// An actor uses 7 KB, or about 11 KB with a cached shadow, so the default needs at most 220
    /// MB.
    pub awake_max: usize,
    /// Maximum in-flight requests per device: as many as a client may send unacknowledged. AWS
    /// allows 10, and drops further updates from a reconnecting device.
    pub device_in_flight_max: u8,
    /// Commands that may be in flight in one shard.
    pub shard_in_flight_max: usize,
    /// Commands that may be in flight on this node.
    pub node_in_flight_max: usize,
    /// Request IDs that all shards of this node remember for deduplication, each for ten seconds.
    /// Further writes from other nodes are rejected.
    pub request_ids_max: usize,
    /// Maximum shadows that an active actor caches. The device's other shadows are read on demand.
    pub cached_shadows_max: usize,
    /// Most named shadows of one device.
    pub named_shadows_max: usize,
    /// MQTT client IDs with raised quotas.
    pub trusted_clients: TrustedNames,
    /// Restart policy for failing device actors.
    pub restart: RestartPolicy,
    /// Time for a disconnected gateway to reconnect and report its connections after an owner
    /// change. A longer time only hides disconnected clients.
    pub resync_timeout: Duration,
    /// Processing deadline of a forwarded connect. Queuing may add a third, for a total of
    /// [`crate::Timing::request_timeout`], after which the gateway gives up.
    pub connect_timeout: Duration,
    /// Applies to the timeouts and latency targets that are not fields of this struct.
    pub timeout_scale: TimeoutScale,
    pub shedder: LoadShedder,
    /// Domain rules: grace period, admission and shadow limits.
    pub rules: Rules,
    /// Maximum number of devices whose last heartbeat payload is kept. Each takes up to 2 KB,
    /// typically 300 bytes.
    pub last_heartbeats_max: usize,
    /// Retention of audit log entries. Zero keeps them forever.
    pub audit_retention: Duration,
    /// Retention limits for device events.
    pub events: events::Limits,
    /// Maximum configuration updates that this node pushes per second.
    pub configurations_per_second: u32,
    pub changes: ChangeLogConfig,
    /// Events kept for readers of the feed.
    pub feed_capacity: usize,
    /// Time between two rounds of report forwarding, unless a report is urgent.
    pub report_round: Duration,
    /// Resolution of timers and idle checks.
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
            request_ids_max: 1 << 20,
            cached_shadows_max: 16,
            named_shadows_max: 1_000,
            trusted_clients: TrustedNames::default(),
            restart: RestartPolicy::default(),
            resync_timeout: Duration::from_secs(5),
            connect_timeout: Duration::from_millis(1_500),
            timeout_scale: TimeoutScale::default(),
            shedder: LoadShedder::default(),
            rules: Rules::default(),
            last_heartbeats_max: 500_000,
            audit_retention: Duration::from_hours(400 * 24),
            events: events::Limits::default(),
            configurations_per_second: 200,
            changes: ChangeLogConfig::default(),
            feed_capacity: 16_384,
            report_round: Duration::from_millis(100),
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
