//! Connection behavior of devices: protocol, heartbeats and failure modes.

use anyhow::{Result, ensure};
use serde::{Deserialize, Serialize};

use super::Span;

/// Heartbeat settings.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub(crate) struct Heartbeat {
    /// Heartbeat interval.
    pub(crate) every: Span,
    pub(crate) by: HeartbeatKind,
    /// Overrides the PINGREQ interval until the measurement begins.
    pub(crate) while_connecting: Option<Span>,
    /// Time after which a device without a PINGRESP reconnects. Default: the PINGREQ interval.
    pub(crate) timeout: Option<Span>,
}

impl Heartbeat {
    pub(super) fn check(&self, keep_alive: Span) -> Result<()> {
        let connecting_interval = self.while_connecting.unwrap_or(self.every);
        for (key, interval) in [
            ("every", self.every),
            ("while_connecting", connecting_interval),
        ] {
            ensure!(interval >= Span::seconds(1), "heartbeat.{key}: at least 1s");
            ensure!(
                keep_alive == Span::default() || interval <= keep_alive,
                "heartbeat.{key} ({interval}) is longer than keep_alive ({keep_alive}): the server would close the connections"
            );
        }
        Ok(())
    }
}

impl Default for Heartbeat {
    fn default() -> Self {
        Self {
            every: Span::seconds(30),
            by: HeartbeatKind::Ping,
            while_connecting: None,
            timeout: None,
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum HeartbeatKind {
    /// PINGREQ.
    Ping,
    /// A small message with QoS 0.
    Qos0,
    /// A small message with QoS 1.
    Qos1,
    /// A small message over HTTP; needs `[http]`.
    Http,
}

/// Settings for publishing over HTTP.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub(crate) struct Http {
    /// The `Host` header.
    pub(crate) host: String,
    /// Request path. `{topic}` is replaced with the subscribers' topic, and `{device}` with the
    /// device ID for paths without subscribers.
    pub(crate) path: String,
}

impl Http {
    /// Returns whether posted messages reach subscribers.
    pub(crate) fn has_subscribers(&self) -> bool {
        self.path.contains("{topic}")
    }
}

impl Default for Http {
    fn default() -> Self {
        Self {
            host: "localhost".to_owned(),
            path: "/topics/{topic}?qos=1".to_owned(),
        }
    }
}

/// TLS settings. Certificates are given on the command line.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub(crate) struct Tls {
    /// The shape must run over TLS.
    pub(crate) required: bool,
    /// Reconnecting devices resume their TLS session.
    pub(crate) resume: bool,
}

/// Devices that drop their connection again and again, and do nothing else.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub(crate) struct Flapping {
    /// Part of the fleet, from 0 to 1.
    pub(crate) share: f64,
    /// Time connected.
    pub(crate) every: Span,
    /// Time disconnected.
    pub(crate) away: Span,
}

impl Default for Flapping {
    fn default() -> Self {
        Self {
            share: 0.01,
            every: Span::seconds(1),
            away: Span::seconds(1),
        }
    }
}

/// All connections drop simultaneously, and the devices reconnect with backoff.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub(crate) struct Storm {
    /// Offset from the start of the measurement.
    pub(crate) after: Span,
}

impl Default for Storm {
    fn default() -> Self {
        Self {
            after: Span::seconds(5),
        }
    }
}

/// Devices that only read, and more slowly than messages arrive.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub(crate) struct SlowReaders {
    /// Part of the fleet, from 0 to 1.
    pub(crate) share: f64,
    /// Read rate of each device.
    pub(crate) bytes_per_second: u32,
}

impl Default for SlowReaders {
    fn default() -> Self {
        Self {
            share: 0.01,
            bytes_per_second: 16,
        }
    }
}

/// Idle devices that go silent, as if their network failed. Each has a will, which shows when the
/// server declares it offline.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub(crate) struct Silence {
    /// Part of the fleet, from 0 to 1.
    pub(crate) share: f64,
    /// Offset from the start of the measurement. Devices go silent over one heartbeat interval from
    /// then.
    pub(crate) after: Span,
    /// Break the connection, so that the server notices immediately.
    pub(crate) cut: bool,
}

impl Default for Silence {
    fn default() -> Self {
        Self {
            share: 0.01,
            after: Span::seconds(2),
            cut: false,
        }
    }
}

impl Silence {
    pub(super) fn check(&self) -> Result<()> {
        check_share(self.share)
    }
}

impl Flapping {
    pub(super) fn check(&self) -> Result<()> {
        check_share(self.share)?;
        ensure!(self.every > Span::default(), "every must be above 0");
        Ok(())
    }
}

impl SlowReaders {
    pub(super) fn check(&self) -> Result<()> {
        check_share(self.share)
    }
}

pub(super) fn check_share(share: f64) -> Result<()> {
    ensure!(share > 0.0 && share <= 1.0, "share: above 0 and at most 1");
    Ok(())
}
