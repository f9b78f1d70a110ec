//! Failure detector settings.

use std::{
    num::{NonZeroU8, NonZeroUsize},
    time::Duration,
};

use umbel_core::timeouts::TimeoutScale;

use super::wire::MESSAGE_BYTES_MAX;

/// SWIM timing parameters.
#[derive(Clone, Copy, Debug)]
pub struct Settings {
    /// Interval between probes.
    pub probe_interval: Duration,
    /// Timeout of a direct probe, after which indirect probes are sent.
    pub probe_timeout: Duration,
    /// Time until a suspected member is declared down.
    pub suspicion_timeout: Duration,
    /// Interval of announcements to down members.
    pub announce_down_interval: Duration,
    /// Time after a node appears during which its down reports are ignored, because it was probably
    /// the isolated one.
    pub settle_time: Duration,
}

impl Default for Settings {
    fn default() -> Self {
        Self {
            probe_interval: Duration::from_millis(500),
            probe_timeout: Duration::from_millis(200),
            suspicion_timeout: Duration::from_secs(2),
            announce_down_interval: Duration::from_secs(2),
            settle_time: Duration::from_secs(5),
        }
    }
}

impl Settings {
    /// Adapts probes and suspicion to the round-trip time.
    #[must_use]
    pub fn scaled(self, scale: TimeoutScale) -> Self {
        Self {
            probe_interval: scale.apply(self.probe_interval),
            probe_timeout: scale.apply(self.probe_timeout),
            suspicion_timeout: scale.apply(self.suspicion_timeout),
            ..self
        }
    }

    pub(super) fn to_foca_config(self) -> foca::Config {
        let non_zero = |n| NonZeroUsize::new(n).unwrap_or(NonZeroUsize::MIN);
        let periodic = |frequency, member_count| {
            Some(foca::PeriodicParams {
                frequency,
                num_members: non_zero(member_count),
            })
        };

        foca::Config {
            probe_period: self.probe_interval,
            probe_rtt: self.probe_timeout,
            num_indirect_probes: non_zero(3),
            max_transmissions: NonZeroU8::new(10).unwrap_or(NonZeroU8::MIN),
            suspect_to_down_after: self.suspicion_timeout,
            // Members are keyed by ID, so the list is bounded by the number of nodes that ever
            // existed. Down members are removed after a day.
            remove_down_after: Some(Duration::from_hours(24)),
            max_packet_size: non_zero(MESSAGE_BYTES_MAX - 32),
            notify_down_members: true,
            periodic_announce: periodic(Duration::from_secs(10), 1),
            periodic_announce_to_down_members: periodic(self.announce_down_interval, 2),
            periodic_gossip: periodic(Duration::from_millis(200), 3),
        }
    }
}
