//! Server-side decoding. Only packets that a client may send are accepted.

use std::{cmp::Ordering, num::NonZeroU16};

use bytes::Bytes;
use umbel_core::message::Qos;

use super::{
    connect,
    malformed::{Malformed, MalformedCause},
    property::{Allowed, Value, read_properties},
    reader::{Reader, padded_varint},
    requests,
    wire::{property as id, varint_len},
};
use crate::{
    packet::{Ack, AckProperties, Packet, PacketKind, Publish, PublishProperties},
    reason::{ProtocolVersion, ReasonCode},
};

/// Decodes the packets of one connection. It does not buffer.
#[derive(Clone, Copy, Debug)]
pub struct Decoder {
    /// Unknown until CONNECT came.
    version: Option<ProtocolVersion>,
    packet_bytes_max: u32,
}

/// The result of decoding the start of a buffer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Decoded {
    /// A packet and its length in bytes.
    Packet(Packet, usize),
    /// The packet is incomplete.
    Incomplete {
        /// Total bytes required, as far as known. Always more than are available.
        needed: usize,
    },
}

impl Decoder {
    /// For a new connection: the only packet accepted is a CONNECT of at most `packet_bytes_max` bytes.
    pub const fn new(packet_bytes_max: u32) -> Self {
        Self {
            version: None,
            packet_bytes_max,
        }
    }

    /// For a connection that has been opened with `version` and may send packets of at most `packet_bytes_max` bytes.
    pub const fn opened(version: ProtocolVersion, packet_bytes_max: u32) -> Self {
        Self {
            version: Some(version),
            packet_bytes_max,
        }
    }

    /// Decodes the packet at the start of `bytes`. An invalid header is rejected before the body
    /// arrives.
    pub fn decode(self, bytes: &[u8]) -> Result<Decoded, Malformed> {
        self.decode_frame(bytes).map_err(|error| Malformed {
            version: self.version.or(error.version),
            ..error
        })
    }

    fn decode_frame(self, bytes: &[u8]) -> Result<Decoded, Malformed> {
        let Some((&first_byte, rest)) = bytes.split_first() else {
            return Ok(Decoded::Incomplete { needed: 2 });
        };
        let kind = self.kind(first_byte)?;
        let Some((remaining_length, len_bytes)) = padded_varint(rest)? else {
            return Ok(Decoded::Incomplete {
                needed: bytes.len() + 1,
            });
        };
        let is_padded = len_bytes > varint_len(remaining_length);
        check_padding(is_padded, self.version)?;

        let header_len = 1 + len_bytes;
        let total_len = header_len as u64 + u64::from(remaining_length);
        if total_len > u64::from(self.packet_bytes_max) {
            return match self.version {
                Some(_) => Err(MalformedCause::TooLarge.into()),
                None => connect::too_large(
                    remaining_length,
                    bytes.get(header_len..).unwrap_or_default(),
                )
                .map_or(
                    Ok(Decoded::Incomplete {
                        needed: bytes.len() + 1,
                    }),
                    Err,
                ),
            };
        }
        self.check_remaining(kind, remaining_length)?;

        let total_len = usize::try_from(total_len).unwrap_or(usize::MAX);
        let Some(frame) = bytes.get(..total_len) else {
            return Ok(Decoded::Incomplete { needed: total_len });
        };
        let body = frame.get(header_len..).unwrap_or_default();
        let packet = self.packet(kind, first_byte, body)?;
        if let Packet::Connect(connect) = &packet {
            check_padding(is_padded, Some(connect.version))?;
        }
        Ok(Decoded::Packet(packet, total_len))
    }

    /// Validates the first byte: packet type, direction, connection state and flags.
    fn kind(self, first_byte: u8) -> Result<PacketKind, Malformed> {
        let kind = PacketKind::from_first_byte(first_byte)
            .ok_or(Malformed::new(MalformedCause::PacketType))?;
        let required_flags = match kind {
            PacketKind::Publish if first_byte & 0b0110 == 0b0110 => {
                return Err(MalformedCause::Qos.into());
            },
            PacketKind::Publish => first_byte & 0x0F,
            PacketKind::PubRel | PacketKind::Subscribe | PacketKind::Unsubscribe => 0b0010,
            PacketKind::ConnAck
            | PacketKind::SubAck
            | PacketKind::UnsubAck
            | PacketKind::PingResp => {
                return Err(MalformedCause::Direction.into());
            },
            PacketKind::Auth if self.version.is_some_and(|version| !version.is_v5()) => {
                return Err(MalformedCause::PacketType.into());
            },
            PacketKind::Connect
            | PacketKind::PubAck
            | PacketKind::PubRec
            | PacketKind::PubComp
            | PacketKind::PingReq
            | PacketKind::Disconnect
            | PacketKind::Auth => 0,
        };

        match (self.version, kind) {
            (None, PacketKind::Connect) => {},
            (None, _) => return Err(MalformedCause::NotConnect.into()),
            (Some(_), PacketKind::Connect) => return Err(MalformedCause::SecondConnect.into()),
            (Some(_), _) => {},
        }

        // MQTT 3.1 sets DUP on repeated requests and ignores unused bits. The version of a CONNECT
        // is not known yet.
        let is_lenient = self.version == Some(ProtocolVersion::V31) || kind == PacketKind::Connect;
        if first_byte & 0x0F != required_flags && !is_lenient {
            return Err(MalformedCause::HeaderFlags.into());
        }
        Ok(kind)
    }

    /// Validates the length of fixed-size packets.
    fn check_remaining(self, kind: PacketKind, remaining_length: u32) -> Result<(), Malformed> {
        let is_v5 = self.version.is_some_and(ProtocolVersion::is_v5);
        let is_ack = matches!(
            kind,
            PacketKind::PubAck | PacketKind::PubRec | PacketKind::PubRel | PacketKind::PubComp
        );
        let expected_len =
            if kind == PacketKind::PingReq || (kind == PacketKind::Disconnect && !is_v5) {
                0
            } else if is_ack && !is_v5 {
                2
            } else {
                return Ok(());
            };

        match remaining_length.cmp(&expected_len) {
            Ordering::Greater => Err(MalformedCause::TrailingBytes.into()),
            Ordering::Less => Err(MalformedCause::Truncated.into()),
            Ordering::Equal => Ok(()),
        }
    }

    fn packet(self, kind: PacketKind, first_byte: u8, body: &[u8]) -> Result<Packet, Malformed> {
        let Some(version) = self.version else {
            return connect::connect(first_byte, body)
                .map(|connect| Packet::Connect(Box::new(connect)));
        };

        Ok(match kind {
            PacketKind::Publish => Packet::Publish(publish(first_byte, body, version)?),
            PacketKind::PubAck => Packet::PubAck(ack(kind, body, version)?),
            PacketKind::PubRec => Packet::PubRec(ack(kind, body, version)?),
            PacketKind::PubRel => Packet::PubRel(ack(kind, body, version)?),
            PacketKind::PubComp => Packet::PubComp(ack(kind, body, version)?),
            PacketKind::PingReq => Packet::PingReq,
            PacketKind::Subscribe => {
                Packet::Subscribe(Box::new(requests::subscribe(body, version)?))
            },
            PacketKind::Unsubscribe => {
                Packet::Unsubscribe(Box::new(requests::unsubscribe(body, version)?))
            },
            PacketKind::Disconnect => {
                Packet::Disconnect(Box::new(requests::disconnect(body, version)?))
            },
            PacketKind::Auth => Packet::Auth(Box::new(requests::auth(body)?)),
            // Refused by their first byte.
            PacketKind::Connect
            | PacketKind::ConnAck
            | PacketKind::SubAck
            | PacketKind::UnsubAck
            | PacketKind::PingResp => return Err(MalformedCause::Direction.into()),
        })
    }
}

/// MQTT 5 requires the shortest encoding of the length (MQTT-1.5.5-1). Some older clients always
/// use a fixed number of bytes.
fn check_padding(is_padded: bool, version: Option<ProtocolVersion>) -> Result<(), Malformed> {
    if is_padded && version.is_some_and(ProtocolVersion::is_v5) {
        return Err(Malformed {
            cause: MalformedCause::Length,
            version,
        });
    }
    Ok(())
}

fn publish(first_byte: u8, body: &[u8], version: ProtocolVersion) -> Result<Publish, Malformed> {
    let qos = match first_byte & 0b0110 {
        0 => Qos::AtMostOnce,
        0b0010 => Qos::AtLeastOnce,
        _ => Qos::ExactlyOnce,
    };
    let mut dup = first_byte & 0b1000 != 0;
    if dup && qos == Qos::AtMostOnce {
        if version != ProtocolVersion::V31 {
            return Err(MalformedCause::Qos.into()); // MQTT-3.3.1-2
        }
        dup = false;
    }

    let mut reader = Reader::new(body);
    // An empty topic is validated after the properties, which may contain an alias.
    let is_topic_empty = body.starts_with(&[0, 0]);
    let topic = if is_topic_empty {
        reader.text()?
    } else {
        reader.topic()?
    };
    let packet_id = if qos == Qos::AtMostOnce {
        None
    } else {
        Some(reader.packet_id()?)
    };

    let properties = if version.is_v5() {
        publish_properties(&mut reader)?
    } else {
        None
    };
    let has_alias = properties.as_ref().is_some_and(|p| p.topic_alias.is_some());
    if is_topic_empty && !has_alias {
        return Err(match version {
            ProtocolVersion::V5 => MalformedCause::MissingTopic,
            ProtocolVersion::V31 | ProtocolVersion::V311 => MalformedCause::TopicName,
        }
        .into());
    }

    Ok(Publish {
        dup,
        qos,
        retain: first_byte & 1 != 0,
        topic: topic.to_owned(),
        packet_id,
        payload: Bytes::copy_from_slice(reader.into_remaining()),
        properties,
    })
}

fn publish_properties(
    reader: &mut Reader<'_>,
) -> Result<Option<Box<PublishProperties>>, Malformed> {
    if reader.into_remaining().first() == Some(&0) {
        reader.u8()?;
        return Ok(None);
    }

    let mut properties = Box::<PublishProperties>::default();
    let PublishProperties {
        message_expiry,
        topic_alias,
        message,
        ..
    } = properties.as_mut();
    read_properties(reader, Allowed::PUBLISH, |id, value| match (id, value) {
        (id::MESSAGE_EXPIRY, Value::U32(seconds)) => *message_expiry = Some(seconds),
        (id::TOPIC_ALIAS, Value::U16(alias)) => *topic_alias = NonZeroU16::new(alias),
        (id, value) => value.store_in(id, message),
    })?;
    Ok(Some(properties))
}

fn ack(kind: PacketKind, body: &[u8], version: ProtocolVersion) -> Result<Ack, Malformed> {
    let mut reader = Reader::new(body);
    let packet_id = reader.packet_id()?;
    if !version.is_v5() || reader.is_empty() {
        reader.finish()?;
        return Ok(Ack::new(packet_id, ReasonCode::Success));
    }

    let code = reader.u8()?;
    let is_release = matches!(kind, PacketKind::PubRel | PacketKind::PubComp);
    let is_allowed = if is_release {
        matches!(code, 0x00 | 0x92)
    } else {
        matches!(
            code,
            0x00 | 0x10 | 0x80 | 0x83 | 0x87 | 0x90 | 0x91 | 0x97 | 0x99
        )
    };
    let reason = ReasonCode::from_u8(code)
        .filter(|_| is_allowed)
        .ok_or(Malformed::new(MalformedCause::ReasonCode))?;

    let mut ack_properties = AckProperties::default();
    if !reader.is_empty() {
        read_properties(&mut reader, Allowed::ACK, |_, value| {
            if let Value::Text(text) = value {
                ack_properties.reason_string = Some(text.to_owned());
            } else {
                value.store_pair(&mut ack_properties.user_properties);
            }
        })?;
    }
    reader.finish()?;

    let properties = (ack_properties != AckProperties::default()).then(|| Box::new(ack_properties));
    Ok(Ack {
        packet_id,
        reason,
        properties,
    })
}
