//! Message traffic between devices and apps.

use anyhow::{Result, ensure};
use serde::{Deserialize, Serialize};

use super::Span;

/// Size of the payload header with the sender, sequence number and scheduled time.
pub(crate) const STAMP_BYTES: usize = 24;
const PAYLOAD_MAX: usize = 256 << 10;

/// Numbered messages of each device. A client in each worker process subscribes to them and checks what arrives.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub(crate) struct Telemetry {
    /// Time between two messages of a device.
    pub(crate) every: Span,
    /// Random deviation as a fraction of the interval, from 0 to 0.5.
    pub(crate) jitter: f64,
    /// Size of the payload.
    pub(crate) bytes: usize,
    /// 0 or 1.
    pub(crate) qos: u8,
    /// `{device}` is replaced with the device ID.
    pub(crate) topic: String,
    /// Every second device subscribes to its neighbor, instead of one checker to all devices.
    pub(crate) pairs: bool,
}

impl Default for Telemetry {
    fn default() -> Self {
        Self {
            every: Span::seconds(30),
            jitter: 0.2,
            bytes: 512,
            qos: 1,
            topic: "loadtest/{device}/telemetry".to_owned(),
            pairs: false,
        }
    }
}

/// JSON reports with QoS 1 to Umbel's built-in telemetry stream. They have no subscriber.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub(crate) struct Reports {
    /// Time between two reports of a device.
    pub(crate) every: Span,
    /// Offset from the start of the measurement.
    pub(crate) after: Span,
}

impl Default for Reports {
    fn default() -> Self {
        Self {
            every: Span::seconds(30),
            after: Span::default(),
        }
    }
}

/// Updates of a device's own shadow; the next one waits until the last is accepted.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub(crate) struct ShadowUpdates {
    /// Time between two updates of a device.
    pub(crate) every: Span,
    /// Size of the reported value.
    pub(crate) bytes: usize,
}

impl Default for ShadowUpdates {
    fn default() -> Self {
        Self {
            every: Span::seconds(60),
            bytes: 200,
        }
    }
}

/// Shadow updates for a limited time. Devices do not wait for the responses.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub(crate) struct Burst {
    /// Offset from the start of the measurement.
    pub(crate) after: Span,
    pub(crate) duration: Span,
    /// Time between two updates of a device.
    pub(crate) every: Span,
}

impl Default for Burst {
    fn default() -> Self {
        Self {
            after: Span::seconds(5),
            duration: Span::seconds(20),
            every: Span::seconds(1),
        }
    }
}

/// A change of the desired state, requested by an app.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub(crate) struct Desired {
    /// Fraction of the fleet that must apply the change, from 0 to 1.
    pub(crate) share: f64,
    /// Offset from the start of the measurement.
    pub(crate) after: Span,
    pub(crate) via: Via,
}

impl Default for Desired {
    fn default() -> Self {
        Self {
            share: 1.0,
            after: Span::seconds(2),
            via: Via::Topics,
        }
    }
}

/// Transport of a change and its report.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Via {
    /// Device shadows on AWS topics.
    Shadow,
    /// One plain topic per direction. Works with every broker.
    Topics,
}

/// Messages to the whole fleet (fan-out).
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub(crate) struct Broadcast {
    /// Time between two messages.
    pub(crate) every: Span,
    /// Size of the payload.
    pub(crate) bytes: usize,
    /// 0 or 1.
    pub(crate) qos: u8,
    /// The topic that all devices subscribe to.
    pub(crate) topic: String,
    /// If set, only this many devices with a persistent session subscribe.
    pub(crate) persistent_sessions: Option<u32>,
}

impl Default for Broadcast {
    fn default() -> Self {
        Self {
            every: Span::seconds(1),
            bytes: 128,
            qos: 1,
            topic: "loadtest/all".to_owned(),
            persistent_sessions: None,
        }
    }
}

impl ShadowUpdates {
    pub(super) fn check(&self) -> Result<()> {
        ensure!(self.every > Span::default(), "every must be above 0");
        ensure!(self.bytes <= PAYLOAD_MAX, "bytes: at most {PAYLOAD_MAX}");
        Ok(())
    }
}

impl Telemetry {
    pub(super) fn check(&self) -> Result<()> {
        check_messages(self.every, self.bytes, self.qos, &self.topic)?;
        ensure!(
            !self.pairs || self.topic.contains("{device}"),
            "topic: pairs need {{device}}"
        );
        ensure!(
            (0.0..=0.5).contains(&self.jitter),
            "jitter: from 0 to 0.5, a part of `every`"
        );
        Ok(())
    }
}

impl Broadcast {
    pub(super) fn check(&self) -> Result<()> {
        ensure!(!self.topic.contains("{device}"), "topic: one for all");
        check_messages(self.every, self.bytes, self.qos, &self.topic)
    }
}

fn check_messages(interval: Span, bytes: usize, qos: u8, topic: &str) -> Result<()> {
    ensure!(interval > Span::default(), "every must be above 0");
    ensure!(
        (STAMP_BYTES..=PAYLOAD_MAX).contains(&bytes),
        "bytes: from {STAMP_BYTES}, which hold the number and the time, to {PAYLOAD_MAX}"
    );
    ensure!(qos <= 1, "qos: 0 or 1");
    check_topic("topic", topic)
}

pub(super) fn check_topic(key: &str, topic: &str) -> Result<()> {
    ensure!(
        !topic.is_empty() && topic.len() < 1000 && !topic.contains(['+', '#', '\0']),
        "{key}: a topic to publish to, without wildcards"
    );
    Ok(())
}
