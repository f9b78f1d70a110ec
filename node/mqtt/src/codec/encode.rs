//! Encodes packets into the caller's buffer. A packet is appended completely or not at all.

use std::num::{NonZeroU16, NonZeroU32};

use bytes::{BufMut, BytesMut};
use thiserror::Error;
use umbel_core::message::{Properties, Qos};

use super::{
    encode_rare,
    wire::{VARINT_MAX, property, put_binary, put_varint, varint_len},
};
use crate::{
    packet::{Ack, AckProperties, Packet, PacketKind, Publish, UserProperties},
    reason::{ProtocolVersion, ReasonCode},
};

/// The packet exceeds the size limit, or contains a string longer than 65,535 bytes. Nothing was
/// written.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
#[error("packet exceeds the receiver's maximum packet size")]
pub struct TooLarge;

/// Appends `packet` for a receiver with a maximum packet size of `packet_bytes_max`.
///
/// The reason string and user properties are dropped if the packet would not fit otherwise
/// (MQTT-3.4.2-2 and similar).
pub fn encode(
    packet: &Packet,
    version: ProtocolVersion,
    packet_bytes_max: u32,
    buffer: &mut BytesMut,
) -> Result<(), TooLarge> {
    match packet {
        Packet::Publish(publish) => encode_publish(
            &PublishParts::new(publish),
            version,
            packet_bytes_max,
            buffer,
        ),
        Packet::PubAck(ack) | Packet::PubRec(ack) | Packet::PubRel(ack) | Packet::PubComp(ack) => {
            encode_ack(packet.kind(), ack, version, packet_bytes_max, buffer)
        },
        Packet::PingReq | Packet::PingResp => {
            put_header(packet.kind(), 0, 0, packet_bytes_max, buffer)?;
            Ok(())
        },
        Packet::Connect(_)
        | Packet::ConnAck(_)
        | Packet::Subscribe(_)
        | Packet::SubAck(_)
        | Packet::Unsubscribe(_)
        | Packet::UnsubAck(_)
        | Packet::Disconnect(_)
        | Packet::Auth(_) => encode_rare::encode(packet, version, packet_bytes_max, buffer),
    }
}

/// A borrowed PUBLISH, so that a fan-out never clones the message.
pub(crate) struct PublishParts<'a> {
    pub(crate) dup: bool,
    pub(crate) qos: Qos,
    pub(crate) retain: bool,
    /// Empty if the alias stands for it.
    pub(crate) topic: &'a str,
    pub(crate) packet_id: Option<NonZeroU16>,
    pub(crate) payload: &'a [u8],
    pub(crate) message_expiry: Option<u32>,
    pub(crate) topic_alias: Option<NonZeroU16>,
    pub(crate) subscription_ids: &'a [NonZeroU32],
    pub(crate) properties: Option<&'a Properties>,
}

impl<'a> PublishParts<'a> {
    fn new(publish: &'a Publish) -> Self {
        let properties = publish.properties.as_deref();
        Self {
            dup: publish.dup,
            qos: publish.qos,
            retain: publish.retain,
            topic: &publish.topic,
            packet_id: publish.packet_id,
            payload: &publish.payload,
            message_expiry: properties.and_then(|p| p.message_expiry),
            topic_alias: properties.and_then(|p| p.topic_alias),
            subscription_ids: properties.map_or(&[], |p| &p.subscription_ids),
            properties: properties.map(|p| &p.message),
        }
    }

    fn flags(&self) -> u8 {
        u8::from(self.dup) << 3 | (self.qos as u8) << 1 | u8::from(self.retain)
    }

    fn properties_len(&self) -> Result<usize, TooLarge> {
        let mut len = fixed_property_len(self.message_expiry.is_some(), 4)
            + fixed_property_len(self.topic_alias.is_some(), 2);
        for id in self.subscription_ids {
            len += 1 + varint_len(id.get());
        }

        if let Some(properties) = self.properties {
            len += fixed_property_len(properties.payload_is_utf8.is_some(), 1)
                + binary_property_len(properties.content_type.as_deref().map(str::as_bytes))?
                + binary_property_len(properties.response_topic.as_deref().map(str::as_bytes))?
                + binary_property_len(properties.correlation_data.as_deref())?
                + user_properties_len(&properties.user)?;
        }
        Ok(len)
    }

    /// Returns the size of the whole MQTT 5 packet.
    pub(crate) fn packet_len(&self) -> Result<usize, TooLarge> {
        let remaining_length = self.remaining_length(Some(self.properties_len()?))?;
        Ok(1 + varint_len(to_varint(remaining_length)?) + remaining_length)
    }

    #[inline]
    fn remaining_length(&self, properties_len: Option<usize>) -> Result<usize, TooLarge> {
        Ok(binary_len(self.topic.as_bytes())?
            + if self.packet_id.is_some() { 2 } else { 0 }
            + properties_len.map_or(Ok(0), block_len)?
            + self.payload.len())
    }

    fn put_properties(&self, buffer: &mut BytesMut) {
        if let Some(is_utf8) = self.properties.and_then(|p| p.payload_is_utf8) {
            buffer.put_slice(&[property::PAYLOAD_FORMAT, u8::from(is_utf8)]);
        }
        if let Some(seconds) = self.message_expiry {
            buffer.put_u8(property::MESSAGE_EXPIRY);
            buffer.put_u32(seconds);
        }
        if let Some(alias) = self.topic_alias {
            buffer.put_u8(property::TOPIC_ALIAS);
            buffer.put_u16(alias.get());
        }
        for id in self.subscription_ids {
            buffer.put_u8(property::SUBSCRIPTION_ID);
            put_varint(buffer, id.get());
        }

        let Some(properties) = self.properties else {
            return;
        };
        if let Some(text) = &properties.content_type {
            buffer.put_u8(property::CONTENT_TYPE);
            put_binary(buffer, text.as_bytes());
        }
        if let Some(topic) = &properties.response_topic {
            buffer.put_u8(property::RESPONSE_TOPIC);
            put_binary(buffer, topic.as_bytes());
        }
        if let Some(data) = &properties.correlation_data {
            buffer.put_u8(property::CORRELATION_DATA);
            put_binary(buffer, data);
        }
        put_user_properties(buffer, &properties.user);
    }
}

/// Appends a PUBLISH.
pub(crate) fn encode_publish(
    parts: &PublishParts<'_>,
    version: ProtocolVersion,
    packet_bytes_max: u32,
    buffer: &mut BytesMut,
) -> Result<(), TooLarge> {
    let properties_len = if version.is_v5() {
        Some(parts.properties_len()?)
    } else {
        None
    };
    let remaining_length = parts.remaining_length(properties_len)?;

    put_header(
        PacketKind::Publish,
        parts.flags(),
        remaining_length,
        packet_bytes_max,
        buffer,
    )?;
    put_binary(buffer, parts.topic.as_bytes());
    if let Some(id) = parts.packet_id {
        buffer.put_u16(id.get());
    }
    if let Some(len) = properties_len {
        put_varint(buffer, to_varint(len)?);
        parts.put_properties(buffer);
    }
    buffer.put_slice(parts.payload);
    Ok(())
}

/// Appends one of the four acknowledgements in its shortest form (MQTT 5.0, 3.4.2.1: success without properties has
/// no reason code on the wire).
fn encode_ack(
    kind: PacketKind,
    ack: &Ack,
    version: ProtocolVersion,
    packet_bytes_max: u32,
    buffer: &mut BytesMut,
) -> Result<(), TooLarge> {
    let flags = if kind == PacketKind::PubRel {
        0b0010
    } else {
        0
    };

    let properties = ack.properties.as_deref().filter(|_| version.is_v5());
    let properties_len = properties.map_or(Ok(0), ack_properties_len)?;
    if properties_len > 0 {
        let remaining_length = 3 + block_len(properties_len)?;
        if put_header(kind, flags, remaining_length, packet_bytes_max, buffer).is_ok() {
            buffer.put_u16(ack.packet_id.get());
            buffer.put_u8(ack.reason.value());
            put_varint(buffer, to_varint(properties_len)?);
            put_ack_properties(buffer, properties);
            return Ok(());
        }
    }

    let with_reason = version.is_v5() && ack.reason != ReasonCode::Success;
    put_header(
        kind,
        flags,
        if with_reason { 3 } else { 2 },
        packet_bytes_max,
        buffer,
    )?;
    buffer.put_u16(ack.packet_id.get());
    if with_reason {
        buffer.put_u8(ack.reason.value());
    }
    Ok(())
}

fn ack_properties_len(properties: &AckProperties) -> Result<usize, TooLarge> {
    Ok(
        binary_property_len(properties.reason_string.as_deref().map(str::as_bytes))?
            + user_properties_len(&properties.user_properties)?,
    )
}

fn put_ack_properties(buffer: &mut BytesMut, properties: Option<&AckProperties>) {
    let Some(properties) = properties else { return };
    if let Some(text) = &properties.reason_string {
        buffer.put_u8(property::REASON_STRING);
        put_binary(buffer, text.as_bytes());
    }
    put_user_properties(buffer, &properties.user_properties);
}

/// Checks the size limit, reserves space for the packet and writes its fixed header.
pub(super) fn put_header(
    kind: PacketKind,
    flags: u8,
    remaining_length: usize,
    packet_bytes_max: u32,
    buffer: &mut BytesMut,
) -> Result<(), TooLarge> {
    let remaining_length = to_varint(remaining_length)?;
    let header_len = 1 + varint_len(remaining_length);
    let total_len = u64::from(remaining_length) + header_len as u64;
    if total_len > u64::from(packet_bytes_max) {
        return Err(TooLarge);
    }

    buffer.reserve(usize::try_from(total_len).unwrap_or(usize::MAX));
    buffer.put_u8((kind as u8) << 4 | flags);
    put_varint(buffer, remaining_length);
    Ok(())
}

/// Converts a length that must fit in a variable byte integer.
fn to_varint(len: usize) -> Result<u32, TooLarge> {
    u32::try_from(len)
        .ok()
        .filter(|len| *len <= VARINT_MAX)
        .ok_or(TooLarge)
}

/// Returns the size of a property block, including its length prefix.
fn block_len(len: usize) -> Result<usize, TooLarge> {
    Ok(varint_len(to_varint(len)?) + len)
}

/// Returns the encoded size of an optional fixed-size property.
const fn fixed_property_len(is_present: bool, size: usize) -> usize {
    if is_present { 1 + size } else { 0 }
}

/// Returns the encoded size of an optional length-prefixed property.
fn binary_property_len(bytes: Option<&[u8]>) -> Result<usize, TooLarge> {
    bytes.map_or(Ok(0), |bytes| Ok(1 + binary_len(bytes)?))
}

fn binary_len(bytes: &[u8]) -> Result<usize, TooLarge> {
    if bytes.len() > usize::from(u16::MAX) {
        Err(TooLarge)
    } else {
        Ok(2 + bytes.len())
    }
}

fn user_properties_len(properties: &UserProperties) -> Result<usize, TooLarge> {
    let mut len = 0;
    for (name, value) in properties {
        len += 1 + binary_len(name.as_bytes())? + binary_len(value.as_bytes())?;
    }
    Ok(len)
}

fn put_user_properties(buffer: &mut BytesMut, properties: &UserProperties) {
    for (name, value) in properties {
        buffer.put_u8(property::USER);
        put_binary(buffer, name.as_bytes());
        put_binary(buffer, value.as_bytes());
    }
}
