//! How devices hold their connections: what they speak, how they stay alive, and how some of them fail to.

use anyhow::{Result, ensure};
use serde::{Deserialize, Serialize};

use super::Span;

/// How devices show that they are alive.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub(crate) struct Heartbeat {
    /// Time between two of them.
    pub(crate) every: Span,
    /// What is sent.
    pub(crate) by: Beat,
    /// Time between two PINGREQ until the measurement begins, if it is another.
    pub(crate) while_connecting: Option<Span>,
}

impl Heartbeat {
    pub(super) fn check(&self, keep_alive: Span) -> Result<()> {
        let connecting = self.while_connecting.unwrap_or(self.every);
        for (key, beat) in [("every", self.every), ("while_connecting", connecting)] {
            ensure!(beat >= Span::seconds(1), "heartbeat.{key}: at least 1s");
            ensure!(
                keep_alive == Span::default() || beat <= keep_alive,
                "heartbeat.{key} ({beat}) is longer than keep_alive ({keep_alive}): the server would close the connections"
            );
        }
        Ok(())
    }
}

impl Default for Heartbeat {
    fn default() -> Self {
        Self {
            every: Span::seconds(30),
            by: Beat::Ping,
            while_connecting: None,
        }
    }
}

/// What a heartbeat is.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Beat {
    /// PINGREQ.
    Ping,
    /// A small message with QoS 0.
    Qos0,
    /// A small message with QoS 1.
    Qos1,
    /// A small message over HTTP; needs `[http]`.
    Http,
}

/// How devices post their messages.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub(crate) struct Http {
    /// What the server is called in requests.
    pub(crate) host: String,
    /// Where messages are posted; `{topic}` stands for the topic under which subscribers hear them, `{device}` for the device
    /// where nobody subscribes.
    pub(crate) path: String,
}

impl Http {
    /// Whether subscribers hear what is posted.
    pub(crate) fn is_heard(&self) -> bool {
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

/// How TLS is spoken. Certificates are named on the command line.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub(crate) struct Tls {
    /// Whether the shape makes no sense without TLS.
    pub(crate) required: bool,
    /// Whether a device that comes back goes on with its earlier session.
    pub(crate) resume: bool,
}

/// Devices that drop their connection again and again, and do nothing else.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub(crate) struct Flapping {
    /// Part of the fleet, from 0 to 1.
    pub(crate) share: f64,
    /// How long they stay connected.
    pub(crate) every: Span,
    /// How long they stay away.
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

/// All connections drop at once; devices come back with the pauses of well-behaved clients.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub(crate) struct Storm {
    /// When, from the beginning of the measurement.
    pub(crate) after: Span,
}

impl Default for Storm {
    fn default() -> Self {
        Self {
            after: Span::seconds(5),
        }
    }
}

/// Devices that take less of what is sent to them than comes, and do nothing else.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub(crate) struct SlowReaders {
    /// Part of the fleet, from 0 to 1.
    pub(crate) share: f64,
    /// What each reads in a second.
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

/// Devices that fall silent, as when their network is gone, and do nothing else before. Each has a will, by which the
/// server says that it is offline.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub(crate) struct Silence {
    /// Part of the fleet, from 0 to 1.
    pub(crate) share: f64,
    /// When, from the beginning of the measurement; spread over a heartbeat from there.
    pub(crate) after: Span,
    /// Whether their connection breaks, so that the server knows at once.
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
