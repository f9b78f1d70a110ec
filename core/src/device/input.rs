//! The inputs and settings of the device state machine.

use std::time::Duration;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::{
    Announcement, CustomerRequest, IdClaim, RelayStatus, RelayWatch, RelayedMessage, ShadowFields,
    config_shadow::ConfigDelivery,
    heartbeat::{Heartbeat, HeartbeatRule},
    mirror::Mirror,
    ownership::ListenerProofs,
    record::{DeviceRecord, Kind, Will},
};
use crate::{
    extensions::Extensions,
    ids::{NodeId, SessionEpoch},
    shadow::{self, Shadow},
    time::Timestamp,
    topic::ShadowKind,
};

/// An input to the state machine. An epoch identifies a connection, and input for a closed epoch is
/// ignored.
#[derive(Clone, Debug)]
pub enum Input {
    /// A client asks for a session.
    Connect(Box<Connect>),
    /// A connection ended.
    Disconnect(Disconnect),
    /// An operator deletes a session without a connection. Idempotent.
    EndOfflineSession {
        prevent_will: bool,
    },
    /// The gateway that holds the connection is gone.
    GatewayLost {
        epoch: SessionEpoch,
    },
    /// The gateway never accepted the recorded connection.
    NeverAccepted {
        epoch: SessionEpoch,
    },
    /// A shard owner loaded the record. Its timers are lost, and its connection may be.
    Recover {
        gateway: GatewayStatus,
    },
    /// A timer fired.
    Timer(Timer),
    /// A will was published. Must follow `Effect::PublishWill` before any other input.
    WillPublished {
        epoch: SessionEpoch,
    },
    Heartbeat(Heartbeat),
    /// An explicit presence message arrived.
    Announced(Announcement),
    /// Another client published a message of the device.
    Relayed(Box<RelayedMessage>),
    /// The shard owner has read the status of the device's relay.
    RelayChecked {
        watch: RelayWatch,
        status: RelayStatus,
    },
    /// The heartbeat timeout elapsed.
    HeartbeatLate {
        /// The time of the last heartbeat, if known.
        seen: Option<Timestamp>,
    },
    /// Traffic arrived on a stale client's connection.
    Activity {
        epoch: SessionEpoch,
    },
    /// The device itself is sending a shadow request.
    Seen,
    /// A request to one of the device's shadows.
    Shadow {
        /// The stored shadow, or the default if there is none.
        current: Shadow,
        request: shadow::Request,
    },
    /// An operator registers a device.
    Create {
        /// The initial attributes, as a merge patch.
        patch: Bytes,
    },
    /// A secondary client has published with the device's certificate.
    Discover,
    /// An operator changes a device's attributes.
    SetAttributes {
        /// JSON merge patch (RFC 7396).
        patch: Bytes,
        /// The revision the record must have.
        if_match: Option<u64>,
    },
    /// An operator deletes a device. Its shadows stay.
    Delete {
        /// The revision the record must have.
        if_match: Option<u64>,
    },
    /// Deletes a long-unused record if it is abandoned.
    Expire {
        /// Includes tombstones.
        has_shadows: bool,
    },
    /// Deletes a shadow tombstone if it has expired.
    ExpireShadow {
        kind: ShadowKind,
        current: Shadow,
    },
    /// Records an error to display with the device.
    Failed {
        message: String,
    },
    /// Applies state from the other end of a site link.
    Mirror(Box<Mirror>),
    Customers(CustomerRequest),
}

/// The state of a connection's gateway when a shard owner recovers the record.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum GatewayStatus {
    /// The gateway and its connections are gone.
    Gone {
        /// The time from which its clients could have reconnected elsewhere.
        since: Timestamp,
    },
    /// The gateway is alive and will report whether it still holds the connection. Until then the
    /// record is trusted, but a connection that a previous owner marked as lost is only in doubt.
    /// It gets a full new grace period if it is really lost.
    Unconfirmed,
    /// The gateway holds the connection.
    Confirmed,
}

/// A session request from an authenticated and authorized client.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Connect {
    pub kind: Kind,
    /// MQTT protocol level: 3, 4 or 5.
    pub protocol: u8,
    /// Discards any existing session.
    pub clean_start: bool,
    /// The session expiry in seconds, or `u32::MAX` for never. Persistent MQTT 3.1.1 sessions get
    /// the configured value.
    pub session_expiry: u32,
    /// Seconds; 0 for none.
    pub keep_alive: u16,
    pub will: Option<Will>,
    /// The authenticated identity.
    pub principal: String,
    pub ip: String,
    pub listener: String,
    pub claim: IdClaim,
    pub gateway: NodeId,
    /// Identifies the run of the gateway process. Connections end with it.
    pub gateway_boot: u64,
    /// Fields of later releases, for the session.
    pub extensions: Extensions,
}

/// A connection ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Disconnect {
    pub epoch: SessionEpoch,
    pub reason: DisconnectReason,
    /// The session expiry requested in DISCONNECT (MQTT 5.0, 3.14.2.2.2).
    #[serde(rename = "expiry")]
    pub session_expiry: Option<u32>,
    /// The DISCONNECT requested the will (reason code 0x04).
    pub with_will: bool,
}

/// The disconnect reasons of AWS IoT.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum DisconnectReason {
    /// The client sent DISCONNECT.
    ClientInitiated,
    /// The client's credentials are no longer valid.
    AuthError,
    /// The client attempted an unauthorized operation.
    ForbiddenAccess,
    /// The client violated the protocol.
    ClientError,
    ConnectionLost,
    /// A newer connection of the same client took over.
    DuplicateClientId,
    /// The client was silent for 1.5 keep-alive intervals.
    KeepAliveTimeout,
    ServerError,
    /// The server closed the connection to shut down or to move the client.
    ServerInitiated,
    /// The client exceeded a rate limit.
    Throttled,
    /// The WebSocket reached its maximum lifetime.
    WebsocketTtlExpired,
    /// The client's authorization expired.
    CustomAuthTtlExpired,
    /// An operator closed the connection.
    ApiInitiated {
        /// The operator asked for no will.
        prevent_will: bool,
    },
}

impl DisconnectReason {
    /// Returns the AWS name.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::ClientInitiated => "CLIENT_INITIATED_DISCONNECT",
            Self::AuthError => "AUTH_ERROR",
            Self::ForbiddenAccess => "FORBIDDEN_ACCESS",
            Self::ClientError => "CLIENT_ERROR",
            Self::ConnectionLost => "CONNECTION_LOST",
            Self::DuplicateClientId => "DUPLICATE_CLIENTID",
            Self::KeepAliveTimeout => "MQTT_KEEP_ALIVE_TIMEOUT",
            Self::ServerError => "SERVER_ERROR",
            Self::ServerInitiated => "SERVER_INITIATED_DISCONNECT",
            Self::Throttled => "THROTTLED",
            Self::WebsocketTtlExpired => "WEBSOCKET_TTL_EXPIRATION",
            Self::CustomAuthTtlExpired => "CUSTOMAUTH_TTL_EXPIRATION",
            Self::ApiInitiated { .. } => "API_INITIATED_DISCONNECT",
        }
    }

    /// Whether the will of a connection that ends like this is published.
    pub const fn sends_will(self) -> bool {
        match self {
            Self::ClientInitiated => false,
            Self::ApiInitiated { prevent_will } => !prevent_will,
            Self::AuthError
            | Self::ForbiddenAccess
            | Self::ClientError
            | Self::ConnectionLost
            | Self::DuplicateClientId
            | Self::KeepAliveTimeout
            | Self::ServerError
            | Self::ServerInitiated
            | Self::Throttled
            | Self::WebsocketTtlExpired
            | Self::CustomAuthTtlExpired => true,
        }
    }

    /// Returns whether the disconnect was unintended, which counts toward flapping.
    pub(super) const fn is_unintended(self) -> bool {
        match self {
            Self::ClientInitiated
            | Self::ServerInitiated
            | Self::WebsocketTtlExpired
            | Self::CustomAuthTtlExpired
            | Self::ApiInitiated { .. } => false,
            Self::AuthError
            | Self::ForbiddenAccess
            | Self::ClientError
            | Self::ConnectionLost
            | Self::DuplicateClientId
            | Self::KeepAliveTimeout
            | Self::ServerError
            | Self::Throttled => true,
        }
    }
}

/// An expired deadline on the monotonic clock. The machine trusts it without checking wall time.
/// Each variant identifies the state that it was set for, so duplicate and outdated timers are
/// harmless.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Timer {
    /// The grace period of a stale client has ended.
    GraceExpired {
        epoch: SessionEpoch,
        /// The time at which the connection was lost.
        since: Timestamp,
    },
    /// A disconnected session has expired.
    SessionExpiry {
        epoch: SessionEpoch,
        /// The time of the disconnect.
        since: Timestamp,
    },
    /// A delayed will is due.
    WillDue { epoch: SessionEpoch, due: Timestamp },
    /// The record of a disconnected app can be deleted.
    Forget { epoch: SessionEpoch },
}

/// Determines which devices may connect.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Admission {
    /// Any authenticated device. Its record is created on demand.
    #[default]
    Open,
    /// Only registered devices.
    Listed,
}

impl Admission {
    /// Returns whether the device is accepted, on any listener or endpoint.
    pub fn admits(self, record: &DeviceRecord) -> bool {
        match self {
            Self::Open => true,
            Self::Listed => record.listed,
        }
    }
}

/// The threshold for flapping.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FlappingRule {
    /// Unintended disconnects at which a device is flapping. 0 disables detection.
    pub threshold: u32,
    /// The count decays by one per interval.
    pub decay_interval: Duration,
}

/// The settings of the state machine. They must be the same on every node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Rules {
    /// Time for which the client of a failed gateway is stale before it is offline.
    pub grace_period: Duration,
    pub heartbeats: HeartbeatRule,
    pub admission: Admission,
    /// The authentication level of each listener.
    pub listener_proofs: ListenerProofs,
    /// Allows shadows only for devices with a record. AWS does not require one.
    pub things_must_exist: bool,
    /// The shadow fields that are copied into records for queries.
    pub shadow_fields: ShadowFields,
    pub shadow_limits: shadow::Limits,
    pub configuration: ConfigDelivery,
    pub flapping: FlappingRule,
    /// Retention of the AWS connection counter and of app records after a disconnect.
    pub retention: Duration,
    /// Retention of abandoned records of devices that never authenticated. Zero keeps them forever.
    pub unproven_retention: Duration,
    /// The floor of the shard's last restore or repair, or 0. Clients may remember counters below it.
    pub version_floor: u64,
    /// The previous release cannot read them.
    pub stores_edit_times: bool,
}

impl Default for Rules {
    fn default() -> Self {
        Self {
            grace_period: Duration::from_secs(30),
            heartbeats: HeartbeatRule::default(),
            admission: Admission::Open,
            listener_proofs: ListenerProofs::default(),
            things_must_exist: false,
            shadow_fields: ShadowFields::default(),
            shadow_limits: shadow::Limits::default(),
            configuration: ConfigDelivery::default(),
            flapping: FlappingRule {
                threshold: 5,
                decay_interval: Duration::from_mins(2),
            },
            retention: Duration::from_hours(1),
            unproven_retention: Duration::from_hours(30 * 24),
            version_floor: 0,
            stores_edit_times: false,
        }
    }
}
