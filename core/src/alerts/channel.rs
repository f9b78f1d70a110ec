//! Where notifications go, and how often. `catalog/channel.rs` reads it from a spec.
//!
//! Nothing here has `Debug`: it holds secrets.

use std::time::Duration;

use super::{Rule, Severity};
use crate::{cameras::Occasion, ids::Name};

/// A channel as the catalog has it now. Its secrets are sealed unless the resource was opened first.
#[derive(Clone, PartialEq, Eq)]
pub struct Channel {
    /// Its name.
    pub name: Name,
    /// Of its resource.
    pub revision: u64,
    /// Where its notifications go.
    pub destination: Destination,
    /// The address of the console that links in messages begin with, without a slash at its end.
    pub console_url: Option<String>,
    /// It takes no alerts that are less urgent.
    pub min_severity: Severity,
    /// It takes only the alerts of rules that name it.
    pub is_only_named: bool,
    /// How long a notification waits for others that can go into the same message.
    pub group_wait: Duration,
    /// After this it is reminded of an alert that nobody acknowledged.
    pub repeat: Option<Duration>,
    /// Messages in an hour; what comes faster waits, and is sent together.
    pub max_per_hour: u32,
    /// Whether it is told when an alert resolves.
    pub sends_resolved: bool,
    /// What it is told of cameras.
    pub cameras: Vec<Occasion>,
    /// It gets nothing.
    pub is_disabled: bool,
}

impl Channel {
    /// Whether it is to be told of the alerts of a rule.
    pub(super) fn takes(&self, rule: &Rule) -> bool {
        let is_meant = if rule.channels.is_empty() {
            !self.is_only_named
        } else {
            rule.channels.contains(&self.name)
        };
        is_meant && rule.severity >= self.min_severity
    }
}

/// What is at the other end of a channel.
#[derive(Clone, PartialEq, Eq)]
pub enum Destination {
    /// A server that takes our JSON.
    Webhook {
        /// Where.
        endpoint: Endpoint,
        /// What requests are signed with.
        secret: Option<String>,
        /// The value of the header `Authorization`.
        authorization: Option<String>,
    },
    /// An incoming webhook of Slack, or of a server that speaks like it.
    Slack(Endpoint),
    /// A chat that a bot of Telegram writes to.
    Telegram {
        /// The Bot API.
        endpoint: Endpoint,
        /// The bot's token.
        token: String,
        /// The number of the chat, or `@name`.
        chat: String,
    },
    /// A mail server.
    Email(Smtp),
    /// A topic of this cluster.
    Mqtt(String),
}

/// A server that speaks HTTP.
#[derive(Clone, PartialEq, Eq)]
pub struct Endpoint {
    /// Its address.
    pub url: String,
    /// The authorities that it is trusted by, as PEM; the system's, if it is absent.
    pub ca: Option<String>,
    /// Whether it may be spoken to without TLS although it is on another machine.
    pub allows_http: bool,
}

/// A mail server, and the envelope.
#[derive(Clone, PartialEq, Eq)]
pub struct Smtp {
    /// Its name or address.
    pub host: String,
    /// Its port.
    pub port: u16,
    /// How the connection is protected.
    pub tls: SmtpTls,
    /// An authority that it is trusted by beside the system's, as PEM.
    pub ca: Option<String>,
    /// User name and password.
    pub login: Option<(String, String)>,
    /// The sender.
    pub from: String,
    /// The recipients.
    pub to: Vec<String>,
}

/// How a connection to a mail server is protected.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SmtpTls {
    /// It begins in plain text, and has to change to TLS (RFC 3207).
    StartTls,
    /// By TLS from the first byte (RFC 8314).
    Implicit,
    /// Not at all.
    None,
}
