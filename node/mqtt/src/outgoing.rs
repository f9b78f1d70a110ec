//! The write buffer of a connection. Packets are encoded when they are pushed.

use std::{
    num::{NonZeroU16, NonZeroU32},
    sync::Arc,
};

use bytes::BytesMut;
use umbel_core::message::{Message, Qos};

pub use crate::codec::TooLarge;
use crate::{
    codec::{PublishParts, encode, encode_publish},
    metrics::Counters,
    packet::{Ack, Packet, PacketKind, SubAck},
    reason::{ProtocolVersion, ReasonCode},
};

/// Buffer size at which a session stops pushing. One connection buffers at most this plus one
/// packet per poll.
const HIGH_WATER_BYTES: usize = 64 * 1024;

/// The write buffer of one connection, as the session sees it.
///
/// It applies the client's protocol version and size limit, so the session checks neither. All
/// responses of one poll are sent in one write.
#[derive(Debug)]
pub struct Outgoing {
    version: ProtocolVersion,
    /// If false, reason strings and user properties are omitted (MQTT-3.1.2-29).
    problem_information: bool,
    /// The client's maximum packet size.
    packet_bytes_max: u32,
    buffer: BytesMut,
    counters: Option<Arc<Counters>>,
    /// The socket is blocked, so the buffer counts as full.
    is_blocked: bool,
    /// The client has received a block of a file stream on this connection.
    pub(crate) has_file_blocks: bool,
}

/// Parameters for delivering one message to one client.
#[derive(Clone, Copy, Debug, Default)]
pub struct Delivery<'a> {
    /// Set only for QoS 1 and 2.
    pub packet_id: Option<NonZeroU16>,
    pub qos: Qos,
    pub dup: bool,
    /// Retained, or retain as published.
    pub retain: bool,
    /// Remaining message expiry, in seconds.
    pub message_expiry: Option<u32>,
    /// The topic alias, if the client accepts aliases.
    pub topic_alias: Option<NonZeroU16>,
    /// The client knows the alias already: the topic is not sent.
    pub alias_is_known: bool,
    /// Identifiers of the subscriptions that matched.
    pub subscription_ids: &'a [NonZeroU32],
}

impl Outgoing {
    /// Creates an empty buffer for a client with a maximum packet size of `packet_bytes_max` bytes.
    pub fn new(
        version: ProtocolVersion,
        packet_bytes_max: Option<NonZeroU32>,
        problem_information: bool,
    ) -> Self {
        Self {
            version,
            problem_information,
            packet_bytes_max: packet_bytes_max.map_or(u32::MAX, NonZeroU32::get),
            buffer: BytesMut::new(),
            counters: None,
            is_blocked: false,
            has_file_blocks: false,
        }
    }

    pub const fn version(&self) -> ProtocolVersion {
        self.version
    }

    /// Enables packet counters.
    #[must_use]
    pub(crate) fn with_counters(self, counters: Arc<Counters>) -> Self {
        Self {
            counters: Some(counters),
            ..self
        }
    }

    fn count(&self, kind: PacketKind) {
        if let Some(counters) = &self.counters {
            counters.packet_out(kind);
        }
    }

    /// Appends a packet. Appends nothing if it exceeds the client's maximum size.
    pub fn push(&mut self, packet: &Packet) -> Result<(), TooLarge> {
        let stripped = if self.problem_information {
            None
        } else {
            strip_problem_information(packet)
        };
        let packet = stripped.as_ref().unwrap_or(packet);
        debug_assert!(
            !self.version.is_v5() || has_allowed_reason_codes(packet),
            "MQTT 5 does not allow this reason code in this packet: {packet:?}"
        );

        encode(
            packet,
            self.version,
            self.packet_bytes_max,
            &mut self.buffer,
        )?;
        self.count(packet.kind());
        Ok(())
    }

    /// Appends a PUBLISH of `message`. On [`TooLarge`], the session treats it as delivered
    /// (MQTT-3.1.2-25).
    pub fn deliver(&mut self, message: &Message, delivery: &Delivery<'_>) -> Result<(), TooLarge> {
        let is_named_by_alias = delivery.topic_alias.is_some() && delivery.alias_is_known;
        let parts = PublishParts {
            dup: delivery.dup,
            qos: delivery.qos,
            retain: delivery.retain,
            topic: if is_named_by_alias {
                ""
            } else {
                &message.topic
            },
            packet_id: delivery.packet_id,
            payload: &message.payload,
            message_expiry: delivery.message_expiry,
            topic_alias: delivery.topic_alias,
            subscription_ids: delivery.subscription_ids,
            properties: message.properties.as_deref(),
        };

        encode_publish(
            &parts,
            self.version,
            self.packet_bytes_max,
            &mut self.buffer,
        )?;
        self.count(PacketKind::Publish);
        self.has_file_blocks |= umbel_core::artifacts::streams::is_data_topic(&message.topic);
        Ok(())
    }

    /// Returns the number of buffered bytes.
    pub fn queued(&self) -> usize {
        self.buffer.len()
    }

    pub fn is_empty(&self) -> bool {
        self.buffer.is_empty()
    }

    /// Returns whether deliveries must pause until the buffer is flushed.
    pub fn is_full(&self) -> bool {
        self.is_blocked || self.buffer.len() >= HIGH_WATER_BYTES
    }

    /// While held, [`Outgoing::is_full`] is true.
    pub(crate) const fn set_blocked(&mut self, is_blocked: bool) {
        self.is_blocked = is_blocked;
    }

    /// Returns the buffered bytes.
    pub fn bytes(&self) -> &[u8] {
        &self.buffer
    }

    /// The buffer itself, for the driver that lends and drains it.
    pub(crate) const fn buffer_mut(&mut self) -> &mut BytesMut {
        &mut self.buffer
    }
}

/// Returns whether a server may send all of the packet's reason codes in this packet type.
fn has_allowed_reason_codes(packet: &Packet) -> bool {
    let kind = packet.kind();
    let all_allowed =
        |reasons: &[ReasonCode]| reasons.iter().all(|reason| reason.is_allowed_in(kind));
    match packet {
        Packet::PubAck(ack) | Packet::PubRec(ack) | Packet::PubRel(ack) | Packet::PubComp(ack) => {
            all_allowed(&[ack.reason])
        },
        Packet::SubAck(ack) | Packet::UnsubAck(ack) => all_allowed(&ack.reasons),
        Packet::Disconnect(disconnect) => all_allowed(&[disconnect.reason]),
        Packet::Auth(auth) => all_allowed(&[auth.reason]),
        // A code that CONNACK does not allow is encoded as "server unavailable".
        Packet::ConnAck(_)
        | Packet::Connect(_)
        | Packet::Publish(_)
        | Packet::Subscribe(_)
        | Packet::Unsubscribe(_)
        | Packet::PingReq
        | Packet::PingResp => true,
    }
}

/// Returns a copy without reason string and user properties, for a client that requested no problem
/// information. Returns `None` if nothing needs removing. PUBLISH, CONNACK and DISCONNECT are
/// exempt.
fn strip_problem_information(packet: &Packet) -> Option<Packet> {
    match packet {
        Packet::PubAck(ack) if ack.properties.is_some() => {
            Some(Packet::PubAck(Ack::new(ack.packet_id, ack.reason)))
        },
        Packet::PubRec(ack) if ack.properties.is_some() => {
            Some(Packet::PubRec(Ack::new(ack.packet_id, ack.reason)))
        },
        Packet::PubRel(ack) if ack.properties.is_some() => {
            Some(Packet::PubRel(Ack::new(ack.packet_id, ack.reason)))
        },
        Packet::PubComp(ack) if ack.properties.is_some() => {
            Some(Packet::PubComp(Ack::new(ack.packet_id, ack.reason)))
        },
        Packet::SubAck(ack) if ack.properties.is_some() => {
            let stripped = SubAck {
                properties: None,
                ..ack.as_ref().clone()
            };
            Some(Packet::SubAck(Box::new(stripped)))
        },
        Packet::UnsubAck(ack) if ack.properties.is_some() => {
            let stripped = SubAck {
                properties: None,
                ..ack.as_ref().clone()
            };
            Some(Packet::UnsubAck(Box::new(stripped)))
        },
        Packet::Connect(_)
        | Packet::ConnAck(_)
        | Packet::Publish(_)
        | Packet::PubAck(_)
        | Packet::PubRec(_)
        | Packet::PubRel(_)
        | Packet::PubComp(_)
        | Packet::Subscribe(_)
        | Packet::SubAck(_)
        | Packet::Unsubscribe(_)
        | Packet::UnsubAck(_)
        | Packet::PingReq
        | Packet::PingResp
        | Packet::Disconnect(_)
        | Packet::Auth(_) => None,
    }
}
