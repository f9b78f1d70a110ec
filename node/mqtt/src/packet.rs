//! Packets as the session sees them. MQTT 5 is the superset, and older versions leave properties
//! empty.
//!
//! Values from [`crate::codec`] are valid: topic names follow the grammar, strings contain no
//! forbidden character, and every reason code and property is allowed for its sender. The session
//! validates packet identifiers, windows, aliases and permissions. A PUBLISH costs two allocations,
//! which both move into a [`umbel_core::message::Message`] without a copy.

use std::num::{NonZeroU16, NonZeroU32};

use bytes::Bytes;
use umbel_core::message::{Properties, Qos};

pub use crate::{
    close::{Close, CloseCause},
    outgoing::{Delivery, Outgoing, TooLarge},
    reason::{ProtocolVersion, ReasonCode},
};

/// Name-value pairs in wire order.
pub type UserProperties = Vec<(String, String)>;

/// One MQTT packet of any version.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Packet {
    Connect(Box<Connect>),
    ConnAck(Box<ConnAck>),
    Publish(Publish),
    /// Acknowledges QoS 1.
    PubAck(Ack),
    /// QoS 2, received.
    PubRec(Ack),
    /// QoS 2, release.
    PubRel(Ack),
    /// QoS 2, complete.
    PubComp(Ack),
    Subscribe(Box<Subscribe>),
    SubAck(Box<SubAck>),
    Unsubscribe(Box<Unsubscribe>),
    UnsubAck(Box<SubAck>),
    PingReq,
    PingResp,
    Disconnect(Box<Disconnect>),
    /// Extended authentication (MQTT 5).
    Auth(Box<Auth>),
}

impl Packet {
    pub const fn kind(&self) -> PacketKind {
        match self {
            Self::Connect(_) => PacketKind::Connect,
            Self::ConnAck(_) => PacketKind::ConnAck,
            Self::Publish(_) => PacketKind::Publish,
            Self::PubAck(_) => PacketKind::PubAck,
            Self::PubRec(_) => PacketKind::PubRec,
            Self::PubRel(_) => PacketKind::PubRel,
            Self::PubComp(_) => PacketKind::PubComp,
            Self::Subscribe(_) => PacketKind::Subscribe,
            Self::SubAck(_) => PacketKind::SubAck,
            Self::Unsubscribe(_) => PacketKind::Unsubscribe,
            Self::UnsubAck(_) => PacketKind::UnsubAck,
            Self::PingReq => PacketKind::PingReq,
            Self::PingResp => PacketKind::PingResp,
            Self::Disconnect(_) => PacketKind::Disconnect,
            Self::Auth(_) => PacketKind::Auth,
        }
    }
}

/// The fifteen packet types; the value is the high half of the first byte.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, strum::IntoStaticStr)]
#[strum(serialize_all = "lowercase")]
#[repr(u8)]
pub enum PacketKind {
    Connect = 1,
    ConnAck = 2,
    Publish = 3,
    PubAck = 4,
    PubRec = 5,
    PubRel = 6,
    PubComp = 7,
    Subscribe = 8,
    SubAck = 9,
    Unsubscribe = 10,
    UnsubAck = 11,
    PingReq = 12,
    PingResp = 13,
    Disconnect = 14,
    Auth = 15,
}

impl PacketKind {
    /// Every kind, in the order of their values.
    pub const ALL: [Self; 15] = [
        Self::Connect,
        Self::ConnAck,
        Self::Publish,
        Self::PubAck,
        Self::PubRec,
        Self::PubRel,
        Self::PubComp,
        Self::Subscribe,
        Self::SubAck,
        Self::Unsubscribe,
        Self::UnsubAck,
        Self::PingReq,
        Self::PingResp,
        Self::Disconnect,
        Self::Auth,
    ];

    /// The kind of a packet's first byte; `None` for the reserved type 0.
    pub fn from_first_byte(byte: u8) -> Option<Self> {
        Self::ALL
            .get(usize::from(byte >> 4).checked_sub(1)?)
            .copied()
    }

    /// Label of this kind in metrics.
    pub fn label(self) -> &'static str {
        self.into()
    }
}

/// CONNECT.
#[expect(clippy::struct_excessive_bools, reason = "the packet has these flags")]
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Connect {
    pub version: ProtocolVersion,
    /// The client is a bridge from another broker (mosquitto's `try_private`). This implies Retain
    /// As Published and No Local, which MQTT 5 sets per subscription.
    pub is_bridge: bool,
    /// Discard any existing session (3.1.1: clean session).
    pub clean_start: bool,
    /// In seconds. 0 disables the keep-alive.
    pub keep_alive: u16,
    /// Empty: the server assigns one.
    pub client_id: String,
    pub username: Option<String>,
    /// Password, if sent. MQTT 5 allows it without a user name.
    pub password: Option<Bytes>,
    pub will: Option<Will>,
    /// Seconds a session outlives its connection; `None` if not sent, always `None` for 3.x where a session
    /// without clean session lives as long as the server's limit.
    pub session_expiry: Option<u32>,
    /// Maximum number of unacknowledged QoS 1 and 2 messages to the client. Default: 65,535.
    pub receive_maximum: NonZeroU16,
    /// Largest packet that the client accepts.
    pub maximum_packet_size: Option<NonZeroU32>,
    /// Highest topic alias that the client accepts. 0 disables aliases.
    pub topic_alias_maximum: u16,
    /// The client asks for response information in CONNACK.
    pub request_response_information: bool,
    /// False: no reason strings and user properties except in PUBLISH, CONNACK and DISCONNECT.
    pub request_problem_information: bool,
    /// Extended authentication, if asked for.
    pub authentication_method: Option<String>,
    pub authentication_data: Option<Bytes>,
    pub user_properties: UserProperties,
}

/// The message a server publishes when a client is gone.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Will {
    pub topic: String,
    pub payload: Bytes,
    pub qos: Qos,
    pub retain: bool,
    /// Seconds between the end of the connection and the will.
    pub delay_seconds: u32,
    /// In seconds.
    pub message_expiry: Option<u32>,
    pub properties: Option<Box<Properties>>,
}

/// CONNACK. For 3.x only the first two fields are sent.
#[expect(clippy::struct_excessive_bools, reason = "the packet has these flags")]
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ConnAck {
    /// The server kept a session for this client.
    pub session_present: bool,
    pub reason: ReasonCode,
    /// Session expiry, if not what the client asked for.
    pub session_expiry: Option<u32>,
    /// Maximum number of unacknowledged QoS 1 and 2 messages to the server.
    pub receive_maximum: Option<NonZeroU16>,
    pub maximum_qos: Qos,
    /// Retained messages are supported.
    pub retain_available: bool,
    /// Largest packet that the server accepts.
    pub maximum_packet_size: Option<u32>,
    /// The identifier given to a client that sent none.
    pub assigned_client_id: Option<String>,
    /// Highest topic alias that the server accepts. 0 disables aliases.
    pub topic_alias_maximum: u16,
    pub reason_string: Option<String>,
    pub user_properties: UserProperties,
    /// Wildcards in filters are supported.
    pub wildcard_available: bool,
    /// Subscription identifiers are supported.
    pub subscription_ids_available: bool,
    /// Shared subscriptions are supported.
    pub shared_available: bool,
    /// The keep-alive the client has to use instead of its own.
    pub server_keep_alive: Option<u16>,
    /// Basis for response topics.
    pub response_information: Option<String>,
    /// Another server to use.
    pub server_reference: Option<String>,
}

impl ConnAck {
    /// Builds a successful CONNACK with all features available.
    pub fn accepted(session_present: bool) -> Self {
        Self {
            session_present,
            reason: ReasonCode::Success,
            session_expiry: None,
            receive_maximum: None,
            maximum_qos: Qos::ExactlyOnce,
            retain_available: true,
            maximum_packet_size: None,
            assigned_client_id: None,
            topic_alias_maximum: 0,
            reason_string: None,
            user_properties: Vec::new(),
            wildcard_available: true,
            subscription_ids_available: true,
            shared_available: true,
            server_keep_alive: None,
            response_information: None,
            server_reference: None,
        }
    }

    pub fn refused(reason: ReasonCode) -> Self {
        Self {
            reason,
            ..Self::accepted(false)
        }
    }
}

/// PUBLISH.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Publish {
    pub dup: bool,
    pub qos: Qos,
    /// Retain, or (from a server) was retained.
    pub retain: bool,
    /// Topic name; empty if an alias stands for it.
    pub topic: String,
    /// Set only for QoS 1 and 2.
    pub packet_id: Option<NonZeroU16>,
    /// A separate allocation, so keeping it does not pin the read buffer.
    pub payload: Bytes,
    /// MQTT 5 properties, if there are any.
    pub properties: Option<Box<PublishProperties>>,
}

/// MQTT 5 properties of a PUBLISH.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PublishProperties {
    /// In seconds.
    pub message_expiry: Option<u32>,
    /// Alias of the topic. May be above the maximum; never zero.
    pub topic_alias: Option<NonZeroU16>,
    /// Only from a server: the identifiers of the subscriptions that matched.
    pub subscription_ids: Vec<NonZeroU32>,
    /// Properties that are forwarded to subscribers.
    pub message: Properties,
}

/// PUBACK, PUBREC, PUBREL, PUBCOMP.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Ack {
    pub packet_id: NonZeroU16,
    /// Not sent to clients before MQTT 5.
    pub reason: ReasonCode,
    /// MQTT 5 properties, if there are any.
    pub properties: Option<Box<AckProperties>>,
}

impl Ack {
    /// Builds an acknowledgment without properties.
    pub const fn new(packet_id: NonZeroU16, reason: ReasonCode) -> Self {
        Self {
            packet_id,
            reason,
            properties: None,
        }
    }
}

/// MQTT 5 properties of an acknowledgment.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AckProperties {
    pub reason_string: Option<String>,
    pub user_properties: UserProperties,
}

/// SUBSCRIBE.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Subscribe {
    pub packet_id: NonZeroU16,
    /// Included in every message that these filters match.
    pub subscription_id: Option<NonZeroU32>,
    /// Never empty.
    pub filters: Vec<Subscription>,
    pub user_properties: UserProperties,
}

/// One filter of a SUBSCRIBE.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Subscription {
    /// The filter's text, `$share/…` included.
    pub filter: String,
    pub options: SubscribeOptions,
}

/// Subscription options. MQTT 3.x has only the QoS.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SubscribeOptions {
    /// Highest quality of service.
    pub qos: Qos,
    /// Do not deliver the client's own messages.
    pub no_local: bool,
    /// Keep the retain flag of the publisher.
    pub retain_as_published: bool,
    pub retain_handling: RetainHandling,
}

/// Controls whether a SUBSCRIBE triggers retained messages.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[repr(u8)]
pub enum RetainHandling {
    /// Send the matching retained messages.
    #[default]
    Send = 0,
    /// Send them only for a new subscription.
    SendIfNew = 1,
    Never = 2,
}

/// SUBACK and UNSUBACK. An UNSUBACK before MQTT 5 has no reasons on the wire.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SubAck {
    pub packet_id: NonZeroU16,
    /// One for each filter, in order.
    pub reasons: Vec<ReasonCode>,
    /// MQTT 5 properties, if there are any.
    pub properties: Option<Box<AckProperties>>,
}

/// UNSUBSCRIBE.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Unsubscribe {
    pub packet_id: NonZeroU16,
    /// Never empty.
    pub filters: Vec<String>,
    pub user_properties: UserProperties,
}

/// DISCONNECT.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Disconnect {
    /// Always [`ReasonCode::NORMAL_DISCONNECTION`] before MQTT 5.
    pub reason: ReasonCode,
    /// Only from a client: overrides the session expiry.
    pub session_expiry: Option<u32>,
    pub reason_string: Option<String>,
    pub user_properties: UserProperties,
    /// Only from a server: another server to use.
    pub server_reference: Option<String>,
}

impl Disconnect {
    /// Builds a DISCONNECT without properties.
    pub const fn new(reason: ReasonCode) -> Self {
        Self {
            reason,
            session_expiry: None,
            reason_string: None,
            user_properties: Vec::new(),
            server_reference: None,
        }
    }
}

/// AUTH.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Auth {
    pub reason: ReasonCode,
    /// The method; never missing on the wire unless the packet is empty.
    pub method: Option<String>,
    pub data: Option<Bytes>,
    pub reason_string: Option<String>,
    pub user_properties: UserProperties,
}
