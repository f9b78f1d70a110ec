//! Decodes CONNECT, which determines the protocol version of the connection.

use std::num::{NonZeroU16, NonZeroU32};

use bytes::Bytes;
use umbel_core::message::{Properties, Qos};

use super::{
    malformed::{Malformed, MalformedCause},
    property::{Allowed, Value, read_properties},
    reader::Reader,
    wire::property as id,
};
use crate::{
    packet::{Connect, Will},
    reason::ProtocolVersion,
};

/// Flags of CONNECT (MQTT 5.0, 3.1.2.3).
mod flag {
    pub(super) const RESERVED: u8 = 0b0000_0001;
    pub(super) const CLEAN_START: u8 = 0b0000_0010;
    pub(super) const WILL: u8 = 0b0000_0100;
    pub(super) const WILL_QOS: u8 = 0b0001_1000;
    pub(super) const WILL_RETAIN: u8 = 0b0010_0000;
    pub(super) const PASSWORD: u8 = 0b0100_0000;
    pub(super) const USERNAME: u8 = 0b1000_0000;
}

/// Set in the protocol level by bridges of mosquitto (`try_private`).
const BRIDGE: u8 = 0x80;

/// The start of an MQTT 3.1 CONNECT.
const V31_START: &[u8] = b"\0\x06MQIsdp";

/// Bytes after which protocol name and level are known.
const PREFIX_BYTES: usize = V31_START.len() + 1;

/// Reads a CONNECT from its first byte and its body.
pub(super) fn connect(first_byte: u8, body: &[u8]) -> Result<Connect, Malformed> {
    // MQTT 3.1 does not use these bits; later versions reserve them.
    if first_byte & 0x0F != 0 && !body.starts_with(V31_START) {
        return Err(MalformedCause::HeaderFlags.into());
    }
    let mut reader = Reader::new(body);
    let (version, is_bridge) = protocol(&mut reader)?;
    read(reader, version, is_bridge).map_err(|error| Malformed {
        version: Some(version),
        ..error
    })
}

/// Upper bound on a real CONNECT: five 64 KiB fields plus properties. A larger length is not from
/// an MQTT client.
const DECLARED_BYTES_MAX: u32 = 1 << 20;

/// Returns the error for an oversized CONNECT, once enough bytes have arrived to know the version
/// for the response.
pub(super) fn too_large(remaining_length: u32, body: &[u8]) -> Option<Malformed> {
    let version = match protocol(&mut Reader::new(body)) {
        Ok((version, _)) => Some(version),
        Err(_) if remaining_length <= DECLARED_BYTES_MAX && body.len() < PREFIX_BYTES => {
            return None;
        },
        Err(error) => error.version,
    };
    Some(Malformed {
        cause: MalformedCause::TooLarge,
        version,
    })
}

/// Reads the protocol version and the bridge flag.
fn protocol(reader: &mut Reader<'_>) -> Result<(ProtocolVersion, bool), Malformed> {
    let name = reader.binary()?;
    if name != b"MQTT" && name != b"MQIsdp" {
        return Err(MalformedCause::ProtocolName.into());
    }

    let level = reader.u8()?;
    let is_bridge = level & BRIDGE != 0;
    match (name, level & !BRIDGE) {
        (b"MQTT", 4) => Ok((ProtocolVersion::V311, is_bridge)),
        (b"MQTT", 5) if !is_bridge => Ok((ProtocolVersion::V5, false)),
        (b"MQIsdp", 3) => Ok((ProtocolVersion::V31, is_bridge)),
        // A client with a level above 5 is more likely to understand an MQTT 5 CONNACK than a 3.1.1
        // one.
        (_, 6..) if !is_bridge => Err(unsupported(ProtocolVersion::V5)),
        _ => Err(unsupported(ProtocolVersion::V311)),
    }
}

const fn unsupported(version: ProtocolVersion) -> Malformed {
    Malformed {
        cause: MalformedCause::ProtocolLevel,
        version: Some(version),
    }
}

fn read(
    mut reader: Reader<'_>,
    version: ProtocolVersion,
    is_bridge: bool,
) -> Result<Connect, Malformed> {
    let flags = reader.u8()?;
    check_flags(flags, version)?;

    let mut connect = Connect {
        version,
        is_bridge,
        clean_start: flags & flag::CLEAN_START != 0,
        keep_alive: reader.u16()?,
        client_id: String::new(),
        username: None,
        password: None,
        will: None,
        session_expiry: version.is_v5().then_some(0),
        receive_maximum: NonZeroU16::MAX,
        maximum_packet_size: None,
        topic_alias_maximum: 0,
        request_response_information: false,
        request_problem_information: true,
        authentication_method: None,
        authentication_data: None,
        user_properties: Vec::new(),
    };
    if version.is_v5() {
        read_connect_properties(&mut reader, &mut connect)?;
    }

    reader.text()?.clone_into(&mut connect.client_id);
    let needs_id = match version {
        ProtocolVersion::V31 => true,
        ProtocolVersion::V311 => !connect.clean_start, // MQTT-3.1.3-8
        ProtocolVersion::V5 => false,
    };
    if needs_id && connect.client_id.is_empty() {
        return Err(MalformedCause::ClientId.into());
    }

    if flags & flag::WILL != 0 {
        connect.will = Some(read_will(&mut reader, flags, version)?);
    }

    // In MQTT 3.1 the packet length takes precedence, so fields that the flags announce may be
    // missing.
    let may_be_missing = version == ProtocolVersion::V31;
    if flags & flag::USERNAME != 0 && !(may_be_missing && reader.is_empty()) {
        connect.username = Some(reader.text()?.to_owned());
    }
    if flags & flag::PASSWORD != 0 && !(may_be_missing && reader.is_empty()) {
        connect.password = Some(Bytes::copy_from_slice(reader.binary()?));
    }

    reader.finish()?;
    Ok(connect)
}

fn check_flags(flags: u8, version: ProtocolVersion) -> Result<(), Malformed> {
    let has_will = flags & flag::WILL != 0;
    let is_will_qos_invalid = has_will && flags & flag::WILL_QOS == flag::WILL_QOS;
    // MQTT 5 allows a password (a token) alone.
    let is_password_alone =
        !version.is_v5() && flags & flag::PASSWORD != 0 && flags & flag::USERNAME == 0;
    // MQTT 3.1 ignores what it does not use.
    let is_unused_set = version != ProtocolVersion::V31
        && (flags & flag::RESERVED != 0
            || !has_will && flags & (flag::WILL_QOS | flag::WILL_RETAIN) != 0);

    if is_will_qos_invalid || is_password_alone || is_unused_set {
        return Err(MalformedCause::ConnectFlags.into());
    }
    Ok(())
}

fn read_connect_properties(
    reader: &mut Reader<'_>,
    connect: &mut Connect,
) -> Result<(), Malformed> {
    read_properties(reader, Allowed::CONNECT, |id, value| match (id, value) {
        (id::SESSION_EXPIRY, Value::U32(seconds)) => connect.session_expiry = Some(seconds),
        (id::RECEIVE_MAXIMUM, Value::U16(limit)) => {
            connect.receive_maximum = NonZeroU16::new(limit).unwrap_or(NonZeroU16::MAX);
        },
        (id::MAXIMUM_PACKET_SIZE, Value::U32(limit)) => {
            connect.maximum_packet_size = NonZeroU32::new(limit);
        },
        (id::TOPIC_ALIAS_MAXIMUM, Value::U16(limit)) => connect.topic_alias_maximum = limit,
        (id::REQUEST_RESPONSE_INFORMATION, Value::Byte(byte)) => {
            connect.request_response_information = byte == 1;
        },
        (id::REQUEST_PROBLEM_INFORMATION, Value::Byte(byte)) => {
            connect.request_problem_information = byte == 1;
        },
        (id::AUTHENTICATION_METHOD, Value::Text(method)) => {
            connect.authentication_method = Some(method.to_owned());
        },
        (id::AUTHENTICATION_DATA, Value::Binary(data)) => {
            connect.authentication_data = Some(Bytes::copy_from_slice(data));
        },
        (id::USER, Value::Pair(name, value)) => {
            connect
                .user_properties
                .push((name.to_owned(), value.to_owned()));
        },
        _ => {},
    })?;

    if connect.authentication_data.is_some() && connect.authentication_method.is_none() {
        return Err(MalformedCause::PropertyValue.into());
    }
    Ok(())
}

fn read_will(
    reader: &mut Reader<'_>,
    flags: u8,
    version: ProtocolVersion,
) -> Result<Will, Malformed> {
    let mut properties = Properties::default();
    let mut delay_seconds = 0;
    let mut message_expiry = None;
    if version.is_v5() {
        read_properties(reader, Allowed::WILL, |id, value| match (id, value) {
            (id::WILL_DELAY, Value::U32(seconds)) => delay_seconds = seconds,
            (id::MESSAGE_EXPIRY, Value::U32(seconds)) => message_expiry = Some(seconds),
            (id, value) => value.store_in(id, &mut properties),
        })?;
    }

    Ok(Will {
        topic: reader.topic()?.to_owned(),
        payload: Bytes::copy_from_slice(reader.binary()?),
        qos: match (flags & flag::WILL_QOS) >> 3 {
            0 => Qos::AtMostOnce,
            1 => Qos::AtLeastOnce,
            _ => Qos::ExactlyOnce,
        },
        retain: flags & flag::WILL_RETAIN != 0,
        delay_seconds,
        message_expiry,
        properties: (properties != Properties::default()).then(|| Box::new(properties)),
    })
}
