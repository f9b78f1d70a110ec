//! The stored record of a device or app, one per client ID.
//!
//! The storage format is positional: no untagged enums, no skipped fields, no free-form JSON. The
//! module `encoding` has the layouts of [`DeviceRecord`] and [`Session`].

use std::{sync::Arc, time::Duration};

use serde::{Deserialize, Serialize};

use super::{
    Attributes, Customer, Customers, DisconnectReason, EditTimes, FlappingRule, IdClaim, RelayState,
};
use crate::{
    extensions::Extensions,
    ids::{NodeId, SessionEpoch},
    message::Message,
    time::Timestamp,
};

/// The kind of a client.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
pub enum Kind {
    /// Acts for the device with the same ID. The record outlives the connection.
    Device,
    /// Any other client. The record is deleted some time after it disconnects.
    #[default]
    App,
}

/// The presence of a client, as its shard owner sees it.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
pub enum Presence {
    /// Never seen.
    #[default]
    Never,
    /// Connected, or sending heartbeats.
    Online,
    /// The gateway failed, and the grace period is running.
    Stale,
    Offline,
}

impl Presence {
    pub const ALL: [Self; 4] = [Self::Never, Self::Online, Self::Stale, Self::Offline];

    /// Returns the name used in the API.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Never => "never",
            Self::Online => "online",
            Self::Stale => "stale",
            Self::Offline => "offline",
        }
    }
}

/// The reason for the current presence.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Reason {
    #[default]
    NeverConnected,
    /// The client connected or sent a heartbeat.
    Connected,
    /// The client is active again after a silence.
    HeardAgain,
    /// The gateway that held its connection is gone.
    GatewayLost,
    /// The heartbeats stopped.
    HeartbeatLate,
    Disconnected(DisconnectReason),
    /// The site that reported the device online is silent, or no longer reports on it. Since 0.2.
    SiteAway,
}

impl Reason {
    /// One reason for each name that [`Self::as_str`] returns.
    pub(crate) const ALL: [Self; 19] = [
        Self::NeverConnected,
        Self::Connected,
        Self::HeardAgain,
        Self::GatewayLost,
        Self::HeartbeatLate,
        Self::SiteAway,
        Self::Disconnected(DisconnectReason::ClientInitiated),
        Self::Disconnected(DisconnectReason::AuthError),
        Self::Disconnected(DisconnectReason::ForbiddenAccess),
        Self::Disconnected(DisconnectReason::ClientError),
        Self::Disconnected(DisconnectReason::ConnectionLost),
        Self::Disconnected(DisconnectReason::DuplicateClientId),
        Self::Disconnected(DisconnectReason::KeepAliveTimeout),
        Self::Disconnected(DisconnectReason::ServerError),
        Self::Disconnected(DisconnectReason::ServerInitiated),
        Self::Disconnected(DisconnectReason::Throttled),
        Self::Disconnected(DisconnectReason::WebsocketTtlExpired),
        Self::Disconnected(DisconnectReason::CustomAuthTtlExpired),
        Self::Disconnected(DisconnectReason::ApiInitiated {
            prevent_will: false,
        }),
    ];

    /// Returns the name used in the API. Disconnect reasons have their AWS names.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::NeverConnected => "NEVER_CONNECTED",
            Self::Connected => "CONNECTED",
            Self::HeardAgain => "HEARD_AGAIN",
            Self::GatewayLost => "GATEWAY_LOST",
            Self::HeartbeatLate => "HEARTBEAT_LATE",
            Self::Disconnected(reason) => reason.as_str(),
            Self::SiteAway => "SITE_AWAY",
        }
    }
}

/// The observation that the presence is based on.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
pub enum Evidence {
    #[default]
    None,
    /// An accepted connection.
    Connection,
    /// Traffic from the client.
    Traffic,
    /// The client disconnected cleanly or announced that it is offline.
    Farewell,
    /// Its gateway reported the end of the connection.
    ConnectionClosed,
    /// A keep-alive or heartbeat timeout.
    Silence,
    GatewayGone,
    /// A restarted shard owner did not find the connection.
    OwnerRestarted,
    /// A report from the device's edge site. Since 0.2.
    Site,
}

impl Evidence {
    /// Returns the name used in the API.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::None => "none",
            Self::Connection => "connection",
            Self::Traffic => "traffic",
            Self::Farewell => "farewell",
            Self::ConnectionClosed => "connection_closed",
            Self::Silence => "silence",
            Self::GatewayGone => "gateway_gone",
            Self::OwnerRestarted => "owner_restarted",
            Self::Site => "site",
        }
    }
}

/// An MQTT will, published after an unclean disconnect.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Will {
    /// The timestamps are set at publication.
    pub message: Message,
    /// Seconds to wait first (MQTT 5 will delay interval).
    #[serde(rename = "delay")]
    pub delay_seconds: u32,
    /// The MQTT 5 message expiry interval, in seconds.
    #[serde(rename = "expiry")]
    pub expiry_seconds: Option<u32>,
}

/// A will whose connection has ended and whose publication is not confirmed yet.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PendingWill {
    /// Each epoch has at most one will.
    pub epoch: SessionEpoch,
    pub will: Will,
    /// Once `sent`, the time of sending.
    #[serde(rename = "due")]
    pub due_at: Timestamp,
    /// The publish effect was emitted. After a crash it is emitted again, so a will is published at
    /// least once across a crash and exactly once otherwise.
    pub sent: bool,
}

/// The state of a session's connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Link {
    /// Connected.
    Up,
    /// The gateway is gone; the client may come back through another one.
    Lost { since: Timestamp },
    /// Not connected; the session waits.
    Down { since: Timestamp },
}

/// The expiry interval of a session that never expires (MQTT 5.0, 3.1.2.11.2).
pub const NEVER_EXPIRES: u32 = u32::MAX;

/// An MQTT session, connected or waiting to be resumed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Session {
    /// The epoch of the last connection.
    pub epoch: SessionEpoch,
    pub kind: Kind,
    /// MQTT protocol level: 3, 4 or 5.
    pub protocol: u8,
    /// Whether the client asked to start clean.
    pub clean_start: bool,
    /// The session expiry in seconds, or [`NEVER_EXPIRES`].
    pub expiry: u32,
    /// The session may have stored rows, because it or the session it resumed had a nonzero expiry.
    pub durable: bool,
    pub will: Option<Will>,
    /// Seconds; 0 for none.
    pub keep_alive: u16,
    /// The authenticated identity. With mutual TLS, the certificate ID.
    pub principal: String,
    pub ip: String,
    pub listener: String,
    pub claim: IdClaim,
    pub connected_at: Timestamp,
    /// The AWS connection counter of the last connection.
    pub version_number: u64,
    pub link: Link,
    /// The node of its last connection; 0 if that is not known.
    pub gateway: NodeId,
    /// Identifies the run of the gateway process.
    pub gateway_boot: u64,
    /// Fields of later releases. They describe the last connection, so a connect replaces them.
    pub extensions: Extensions,
}

impl Session {
    /// Returns the expiry time, or `None` if the session is connected or never expires.
    pub fn expires_at(&self) -> Option<Timestamp> {
        let (Link::Lost { since } | Link::Down { since }) = self.link else {
            return None;
        };
        let expiry = Duration::from_secs(self.expiry.into());
        (self.expiry != NEVER_EXPIRES).then(|| since + expiry)
    }

    /// Returns whether a connection without clean start would resume the session.
    pub(super) fn can_resume(&self, now: Timestamp) -> bool {
        self.expiry > 0 && self.expires_at().is_none_or(|at| now < at)
    }
}

/// A leaky counter of unintended disconnects.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct FlapCounter {
    points: u32,
    #[serde(rename = "at")]
    updated_at: Timestamp,
}

impl FlapCounter {
    fn level(self, now: Timestamp, rule: &FlappingRule) -> u32 {
        let decay_ms = rule.decay_interval.as_millis().max(1);
        let decayed_points = now.since(self.updated_at).as_millis() / decay_ms;
        self.points
            .saturating_sub(u32::try_from(decayed_points).unwrap_or(u32::MAX))
    }

    pub(super) fn record_flap(&mut self, now: Timestamp, rule: &FlappingRule) {
        // Cap the count, so that a device stops flapping soon after it stabilizes.
        let points = self
            .level(now, rule)
            .saturating_add(1)
            .min(rule.threshold.saturating_mul(2));
        *self = Self {
            points,
            updated_at: now,
        };
    }
}

/// A client error to display to users.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LastError {
    pub at: Timestamp,
    pub message: String,
}

/// The stored state of a client.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DeviceRecord {
    pub kind: Kind,
    /// An operator registered the device.
    pub listed: bool,
    pub presence: Presence,
    /// The reason for `presence`.
    pub reason: Reason,
    /// The time of the last presence change.
    pub since: Timestamp,
    /// The observation that `presence` is based on.
    pub evidence: Evidence,
    /// Recent unintended disconnects.
    pub flaps: FlapCounter,
    /// The epoch of the last accepted connection. Epochs never repeat.
    pub epoch: SessionEpoch,
    /// The AWS connection counter. `None` before the first connection.
    pub version_number: Option<VersionNumber>,
    /// The session, connected or waiting.
    pub session: Option<Session>,
    pub pending_wills: Vec<PendingWill>,
    pub attributes: Attributes,
    /// Counts attribute changes. Used as the entity tag.
    pub revision: u64,
    /// The number of revisions that do not count toward the AWS thing version: changes to groups,
    /// tags and Umbel-only fields.
    pub unversioned_revisions: u64,
    /// Set while the presence is based on relayed messages.
    pub relay_state: Option<Box<RelayState>>,
    pub created_at: Timestamp,
    /// May lag behind the value in the shard owner's memory.
    pub last_seen: Option<Timestamp>,
    pub last_error: Option<LastError>,
    /// The configuration version that the device reports.
    pub config_version: u64,
    /// The client has never authenticated. Encoded in the storage format version, and not sent to
    /// other nodes.
    pub unproven: bool,
    pub customers: Option<Arc<Customers>>,
    /// `None` until the first edit.
    pub edit_times: Option<Arc<EditTimes>>,
    /// Fields of later releases.
    pub extensions: Extensions,
}

/// AWS's counter of a client's connections.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct VersionNumber {
    pub value: u64,
    /// The time at which the counter resets. `None` while connected.
    #[serde(rename = "until")]
    pub resets_at: Option<Timestamp>,
}

impl DeviceRecord {
    /// Creates the record of a new client.
    ///
    /// Epochs start at the current time, not at 1, so that a deleted and recreated record does not
    /// repeat an epoch. This holds if a client connects less than once per millisecond on average,
    /// and the clock is not set back by more than the time for which the record was absent.
    pub fn new(kind: Kind, now: Timestamp) -> Self {
        Self {
            kind,
            listed: false,
            presence: Presence::Never,
            reason: Reason::NeverConnected,
            since: now,
            evidence: Evidence::None,
            flaps: FlapCounter::default(),
            epoch: SessionEpoch(now.millis()),
            version_number: None,
            session: None,
            pending_wills: Vec::new(),
            attributes: Attributes::default(),
            revision: 1,
            unversioned_revisions: 0,
            relay_state: None,
            created_at: now,
            last_seen: None,
            last_error: None,
            config_version: 0,
            unproven: true,
            customers: None,
            edit_times: None,
            extensions: Extensions::NONE,
        }
    }

    /// Returns the AWS thing version, which counts only changes to the type and attributes.
    pub const fn thing_version(&self) -> u64 {
        self.revision.saturating_sub(self.unversioned_revisions)
    }

    /// Returns whether neither a user nor a relay has described the device.
    pub(crate) fn is_blank(&self) -> bool {
        self.attributes.is_blank() && self.relay_state.is_none() && self.customers.is_none()
    }

    /// Returns the owner, and then the guests.
    pub fn customers(&self) -> &[Customer] {
        self.customers
            .as_ref()
            .map_or(&[], |customers| &customers.members)
    }

    /// Returns whether the client loses its connection too often for presence to be meaningful.
    pub fn is_flapping(&self, now: Timestamp, rule: &FlappingRule) -> bool {
        rule.threshold > 0 && self.flaps.level(now, rule) >= rule.threshold
    }

    /// Whether the change from `before` needs a presence event. A takeover is one event.
    pub fn presence_differs_from(&self, before: Option<&Self>) -> bool {
        before.is_none_or(|before| {
            before.presence != self.presence
                || before.reason != self.reason
                || before.epoch != self.epoch
        })
    }

    pub fn is_connected(&self) -> bool {
        self.session
            .as_ref()
            .is_some_and(|session| session.link == Link::Up)
    }
}
