//! Properties of real devices: a slow link, a retry policy and an MQTT session.

use anyhow::{Result, ensure};
use serde::{Deserialize, Serialize};

use super::{Span, messages::check_topic};
use crate::backoff;

/// Timing of a device's connection.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub(crate) struct Connection {
    /// Delay of everything that a device sends, including each TLS flight.
    pub(crate) delay: Span,
    /// Limit of one attempt, from the TCP connect until CONNACK and SUBACK.
    pub(crate) timeout: Span,
    pub(crate) retry: RetryPolicy,
    /// Pause of [`RetryPolicy::Fixed`].
    pub(crate) retry_after: Span,
}

/// Reaction to a failed attempt or a lost connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum RetryPolicy {
    Backoff,
    Fixed,
    /// Keeps the offered load at the connect rate, whatever the server does.
    Never,
}

impl Default for Connection {
    fn default() -> Self {
        Self {
            delay: Span::default(),
            timeout: Span::seconds(30),
            retry: RetryPolicy::Backoff,
            retry_after: Span::seconds(1),
        }
    }
}

impl Connection {
    /// Returns the pause of a client that reconnects after `failures` earlier failures.
    pub(crate) fn retry_pause(&self, failures: u32) -> Span {
        if self.retry == RetryPolicy::Fixed {
            self.retry_after
        } else {
            Span::from_duration(backoff::jittered_delay(failures))
        }
    }

    pub(super) fn check(&self) -> Result<()> {
        ensure!(
            self.timeout > self.delay,
            "timeout ({}) must be longer than delay ({}): no device would connect",
            self.timeout,
            self.delay
        );
        for (key, span) in [("timeout", self.timeout), ("retry_after", self.retry_after)] {
            ensure!(span <= Span::seconds(3600), "{key} ({span}): at most 1h");
        }
        Ok(())
    }
}

/// State that the server keeps for each device. `{device}` is replaced with the device ID.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub(crate) struct Session {
    /// Topic of a will with QoS 1.
    pub(crate) will: Option<String>,
    /// Subscribe to six response topics of the device's shadow.
    pub(crate) shadow_filters: bool,
    /// Report each delta of the `config` shadow as applied.
    pub(crate) applies_configuration: bool,
    /// A custom topic filter.
    pub(crate) filter: Option<String>,
    /// Further custom topic filters.
    pub(crate) filters: Vec<String>,
    /// Share of the fleet with persistent sessions, from 0 to 1.
    pub(crate) persistent: f64,
}

impl Session {
    pub(super) fn check(&self) -> Result<()> {
        ensure!(
            (0.0..=1.0).contains(&self.persistent),
            "persistent ({}): a share from 0 to 1",
            self.persistent
        );
        for filter in self.filter.iter().chain(&self.filters) {
            ensure!(
                filter.len() < 1000 && rumqttc::valid_filter(filter),
                "filter: `{filter}` is not a topic filter of less than 1000 bytes"
            );
        }
        self.will
            .as_deref()
            .map_or(Ok(()), |topic| check_topic("will", topic))
    }
}
