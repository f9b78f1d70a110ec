//! Notification channels. `catalog/channel.rs` parses them from specs.
//!
//! Types that contain secrets do not implement `Debug`.

use std::time::Duration;

use super::{Rule, Severity};
use crate::{cameras::CameraEventKind, ids::Name};

/// A notification channel. Its secrets are encrypted unless the resource was decrypted first.
#[derive(Clone, PartialEq, Eq)]
pub struct Channel {
    pub name: Name,
    /// The revision of the catalog resource.
    pub revision: u64,
    pub destination: Destination,
    /// Base URL for console links in messages, without a trailing slash.
    pub console_url: Option<String>,
    pub min_severity: Severity,
    /// Restricts the channel to rules that name it.
    pub is_only_named: bool,
    /// Time to wait for more notifications to batch into one message.
    pub group_wait: Duration,
    /// Reminder interval for unacknowledged alerts.
    pub reminder_interval: Option<Duration>,
    /// Message rate limit. Excess notifications are delayed and batched.
    pub max_per_hour: u32,
    pub sends_resolved: bool,
    /// The camera events that the channel subscribes to.
    pub camera_events: Vec<CameraEventKind>,
    pub is_disabled: bool,
}

impl Channel {
    /// Returns whether the channel receives the alerts of `rule`.
    pub(super) fn accepts_rule(&self, rule: &Rule) -> bool {
        let is_selected = if rule.channels.is_empty() {
            !self.is_only_named
        } else {
            rule.channels.contains(&self.name)
        };
        is_selected && rule.severity >= self.min_severity
    }
}

/// The destination of a channel's notifications.
#[derive(Clone, PartialEq, Eq)]
pub enum Destination {
    /// A server that accepts Umbel's JSON format.
    Webhook {
        endpoint: Endpoint,
        /// The key that signs requests.
        secret: Option<String>,
        /// The value of the header `Authorization`.
        authorization: Option<String>,
    },
    /// A Slack-compatible incoming webhook.
    Slack(Endpoint),
    /// A Telegram chat that a bot posts to.
    Telegram {
        /// The Bot API.
        endpoint: Endpoint,
        /// The bot's token.
        token: String,
        /// The chat ID, or `@name`.
        chat: String,
    },
    /// A mail server.
    Email(Smtp),
    /// A topic of this cluster.
    Mqtt(String),
}

/// An HTTP endpoint.
#[derive(Clone, PartialEq, Eq)]
pub struct Endpoint {
    pub url: String,
    /// Trusted CAs in PEM format. Default: the system's trust store.
    pub ca: Option<String>,
    /// Allows plain HTTP to a remote host.
    pub allows_http: bool,
}

/// A mail server, and the envelope.
#[derive(Clone, PartialEq, Eq)]
pub struct Smtp {
    pub host: String,
    pub port: u16,
    pub tls: SmtpTls,
    /// A CA in PEM format, trusted in addition to the system's trust store.
    pub ca: Option<String>,
    /// User name and password.
    pub login: Option<(String, String)>,
    pub from: String,
    pub to: Vec<String>,
}

/// The TLS mode of an SMTP connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SmtpTls {
    /// Mandatory STARTTLS (RFC 3207).
    StartTls,
    /// TLS from the first byte (RFC 8314).
    Implicit,
    None,
}
