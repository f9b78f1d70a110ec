//! MQTT clients, combined from live broker state and stored records.

use serde::Serialize;
use umbel_actors::DeviceView;
use umbel_core::{
    device::{self, DeviceRecord, Kind, Link, Presence, Reason},
    ids::ClientId,
};
use umbel_mqtt::broker::{ClientView, ConnectionView};
use utoipa::ToSchema;

use crate::time::Moment;

/// An MQTT session.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, ToSchema)]
pub struct Session {
    /// When the current or last connection was accepted.
    pub connected_at: Option<Moment>,
    /// `3.1`, `3.1.1` or `5.0`.
    pub protocol: Option<String>,
    /// Whether the session ends with the connection.
    pub clean: bool,
    /// How long the session is kept after the connection ends.
    pub expiry_seconds: u32,
    /// The keep-alive interval that the client requested.
    pub keep_alive_seconds: u16,
    /// The authenticated identity of the client.
    pub principal: Option<String>,
    /// The client's IP address.
    pub ip: Option<String>,
    /// The listener that accepted the connection.
    pub listener: Option<String>,
}

impl From<&ConnectionView> for Session {
    fn from(connection: &ConnectionView) -> Self {
        Self {
            connected_at: Some(connection.connected_at.into()),
            protocol: Some(protocol_version(connection.protocol)),
            clean: connection.clean_start,
            expiry_seconds: connection.expiry_seconds,
            keep_alive_seconds: connection.keep_alive_seconds,
            principal: Some(connection.principal.clone()),
            ip: Some(connection.address.ip().to_string()),
            listener: Some(connection.listener.clone()),
        }
    }
}

impl From<&device::Session> for Session {
    fn from(session: &device::Session) -> Self {
        Self {
            connected_at: Some(session.connected_at.into()),
            protocol: Some(protocol_version(session.protocol)),
            clean: session.clean_start,
            expiry_seconds: session.expiry,
            keep_alive_seconds: session.keep_alive,
            principal: Some(session.principal.clone()),
            ip: Some(session.ip.clone()),
            listener: Some(session.listener.clone()),
        }
    }
}

/// An MQTT client: a device or an app.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, ToSchema)]
pub struct Client {
    /// The client ID.
    pub id: String,
    /// `device` or `app`.
    pub kind: String,
    /// Whether the client is connected to this node.
    pub connected: bool,
    /// The epoch of the last accepted connection. It increases with each connection, with gaps, and never repeats.
    pub epoch: u64,
    /// The MQTT session. Empty if the client left no session.
    pub session: Session,
    /// The client's source port.
    pub port: Option<u16>,
    /// The address and port that the client connected to.
    pub target: Option<String>,
    /// When the client disconnected, if it is not connected.
    pub disconnected_at: Option<Moment>,
    /// The disconnect reason, as AWS names it.
    pub disconnect_reason: Option<String>,
    /// Number of subscribed topic filters.
    pub subscriptions: u64,
    /// Number of messages sent to the client but not acknowledged.
    pub inflight: u64,
    /// Number of messages queued for the client.
    pub queued: u64,
}

impl Client {
    /// Combines a broker session and a record. Returns `None` for a client that never connected.
    pub fn new(
        id: &ClientId,
        client_view: Option<&ClientView>,
        device_view: Option<&DeviceView>,
    ) -> Option<Self> {
        let record = device_view.map(|device_view| device_view.record.as_ref());
        if client_view.is_none() && record.is_none_or(|record| record.version_number.is_none()) {
            return None;
        }

        let connection = client_view.and_then(|client_view| client_view.connection.as_ref());
        let stored_session = record.and_then(|record| record.session.as_ref());
        let session = match connection {
            Some(connection) => connection.into(),
            None => stored_session.map_or_default(Session::from),
        };
        let (disconnected_at, disconnect_reason) = match connection {
            Some(_) => (None, None),
            None => (ended_at(record), last_disconnect_reason(record)),
        };

        let kind = record.map(|record| record.kind);
        let kind = kind.or_else(|| connection.and_then(|connection| connection.kind));

        Some(Self {
            id: id.as_str().to_owned(),
            kind: match kind {
                Some(Kind::Device) => "device",
                Some(Kind::App) | None => "app",
            }
            .to_owned(),
            connected: connection.is_some(),
            epoch: match (connection, record) {
                (Some(connection), _) => connection.epoch.0,
                (None, Some(record)) => record.epoch.0,
                (None, None) => 0,
            },
            session,
            port: connection.map(|connection| connection.address.port()),
            target: connection
                .and_then(|connection| connection.server_address)
                .map(|server_address| server_address.to_string()),
            disconnected_at,
            disconnect_reason,
            subscriptions: client_view.map_or(0, |client_view| client_view.subscriptions as u64),
            inflight: client_view.map_or(0, |client_view| client_view.inflight as u64),
            queued: client_view.map_or(0, |client_view| client_view.queued),
        })
    }
}

fn ended_at(record: Option<&DeviceRecord>) -> Option<Moment> {
    let record = record?;
    let link = record.session.as_ref().map(|session| session.link);
    match link {
        Some(Link::Lost { since } | Link::Down { since }) => Some(since.into()),
        Some(Link::Up) | None => {
            (record.presence == Presence::Offline).then(|| record.since.into())
        },
    }
}

fn last_disconnect_reason(record: Option<&DeviceRecord>) -> Option<String> {
    match record?.reason {
        Reason::Disconnected(reason) => Some(reason.as_str().to_owned()),
        Reason::GatewayLost => Some("UNKNOWN".to_owned()),
        Reason::NeverConnected
        | Reason::Connected
        | Reason::HeardAgain
        | Reason::HeartbeatLate
        | Reason::SiteAway => None,
    }
}

/// Converts an MQTT protocol level to its version name (MQTT 5.0, 3.1.2.2).
fn protocol_version(level: u8) -> String {
    match level {
        3 => "3.1".to_owned(),
        4 => "3.1.1".to_owned(),
        5 => "5.0".to_owned(),
        other => other.to_string(),
    }
}
