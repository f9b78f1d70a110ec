//! Decodes the infrequent packets: SUBSCRIBE, UNSUBSCRIBE, DISCONNECT and AUTH.
//!
//! Filter syntax is not validated here, because SUBACK reports invalid filters individually.

use std::num::NonZeroU32;

use bytes::Bytes;
use umbel_core::message::Qos;

use super::{
    malformed::{Malformed, MalformedCause},
    property::{Allowed, Value, read_properties},
    reader::Reader,
    wire::property as id,
};
use crate::{
    packet::{
        Auth, Disconnect, RetainHandling, Subscribe, SubscribeOptions, Subscription, Unsubscribe,
        UserProperties,
    },
    reason::{ProtocolVersion, ReasonCode},
};

const SHARE: &str = "$share/";

/// Reads the body of a SUBSCRIBE.
pub(super) fn subscribe(body: &[u8], version: ProtocolVersion) -> Result<Subscribe, Malformed> {
    let mut reader = Reader::new(body);
    let mut subscribe = Subscribe {
        packet_id: reader.packet_id()?,
        subscription_id: None,
        filters: Vec::new(),
        user_properties: Vec::new(),
    };

    if version.is_v5() {
        let Subscribe {
            subscription_id,
            user_properties,
            ..
        } = &mut subscribe;
        read_properties(&mut reader, Allowed::SUBSCRIBE, |_, value| {
            if let Value::Varint(id) = value {
                *subscription_id = NonZeroU32::new(id);
            } else {
                value.store_pair(user_properties);
            }
        })?;
    }

    while let Some(filter) = next_filter(&mut reader)? {
        let options = parse_subscribe_options(reader.u8()?, filter, version)?;
        subscribe.filters.push(Subscription {
            filter: filter.to_owned(),
            options,
        });
    }
    if subscribe.filters.is_empty() {
        return Err(MalformedCause::EmptyList.into());
    }
    Ok(subscribe)
}

/// Reads the body of an UNSUBSCRIBE.
pub(super) fn unsubscribe(body: &[u8], version: ProtocolVersion) -> Result<Unsubscribe, Malformed> {
    let mut reader = Reader::new(body);
    let packet_id = reader.packet_id()?;
    let mut user_properties = UserProperties::new();
    if version.is_v5() {
        read_properties(&mut reader, Allowed::UNSUBSCRIBE, |_, value| {
            value.store_pair(&mut user_properties);
        })?;
    }

    let mut filters = Vec::new();
    while let Some(filter) = next_filter(&mut reader)? {
        filters.push(filter.to_owned());
    }
    if filters.is_empty() {
        return Err(MalformedCause::EmptyList.into());
    }

    Ok(Unsubscribe {
        packet_id,
        filters,
        user_properties,
    })
}

/// The next filter; none at the end. It has at least one character (MQTT-4.7.3-1).
fn next_filter<'a>(reader: &mut Reader<'a>) -> Result<Option<&'a str>, Malformed> {
    if reader.is_empty() {
        return Ok(None);
    }
    let filter = reader.text()?;
    if filter.is_empty() {
        return Err(MalformedCause::TopicFilter.into());
    }
    Ok(Some(filter))
}

/// Subscription options (MQTT 5.0, 3.8.3.1). Before MQTT 5 only the two lowest bits exist; MQTT 3.1 does not look at the
/// others.
fn parse_subscribe_options(
    byte: u8,
    filter: &str,
    version: ProtocolVersion,
) -> Result<SubscribeOptions, Malformed> {
    let (byte, reserved_mask) = match version {
        ProtocolVersion::V31 => (byte & 0b11, 0),
        ProtocolVersion::V311 => (byte, 0b1111_1100),
        ProtocolVersion::V5 => (byte, 0b1100_0000),
    };
    if byte & reserved_mask != 0 {
        return Err(MalformedCause::ReservedBits.into());
    }

    let error = Malformed::new(MalformedCause::SubscribeOptions);
    let no_local = byte & 0b100 != 0;
    if no_local && filter.starts_with(SHARE) {
        return Err(error); // MQTT-3.8.3-4
    }

    Ok(SubscribeOptions {
        qos: match byte & 0b11 {
            0 => Qos::AtMostOnce,
            1 => Qos::AtLeastOnce,
            2 => Qos::ExactlyOnce,
            _ => return Err(error),
        },
        no_local,
        retain_as_published: byte & 0b1000 != 0,
        retain_handling: match byte >> 4 & 0b11 {
            0 => RetainHandling::Send,
            1 => RetainHandling::SendIfNew,
            2 => RetainHandling::Never,
            _ => return Err(error),
        },
    })
}

/// Reads the body of a DISCONNECT.
pub(super) fn disconnect(body: &[u8], version: ProtocolVersion) -> Result<Disconnect, Malformed> {
    let mut reader = Reader::new(body);
    let mut disconnect = Disconnect::new(ReasonCode::NORMAL_DISCONNECTION);

    if version.is_v5() && !reader.is_empty() {
        // The codes that a client may send (MQTT 5.0, table 3-10).
        let code = reader.u8()?;
        disconnect.reason = ReasonCode::from_u8(code)
            .filter(|_| matches!(code, 0x00 | 0x04 | 0x80..=0x83 | 0x90 | 0x93..=0x99))
            .ok_or(Malformed::new(MalformedCause::ReasonCode))?;

        if !reader.is_empty() {
            read_properties(&mut reader, Allowed::DISCONNECT, |id, value| {
                match (id, value) {
                    (id::SESSION_EXPIRY, Value::U32(seconds)) => {
                        disconnect.session_expiry = Some(seconds);
                    },
                    (id::REASON_STRING, Value::Text(text)) => {
                        disconnect.reason_string = Some(text.to_owned());
                    },
                    (_, value) => value.store_pair(&mut disconnect.user_properties),
                }
            })?;
        }
    }

    reader.finish()?;
    Ok(disconnect)
}

/// Reads the body of an AUTH.
pub(super) fn auth(body: &[u8]) -> Result<Auth, Malformed> {
    let mut reader = Reader::new(body);
    // An empty body means success, which only a server may send. A client continues or
    // re-authenticates.
    let code = if reader.is_empty() { 0 } else { reader.u8()? };
    let reason = ReasonCode::from_u8(code)
        .filter(|_| matches!(code, 0x18 | 0x19))
        .ok_or(Malformed::new(MalformedCause::ReasonCode))?;

    let mut auth = Auth {
        reason,
        method: None,
        data: None,
        reason_string: None,
        user_properties: Vec::new(),
    };
    read_properties(&mut reader, Allowed::AUTH, |id, value| match (id, value) {
        (id::AUTHENTICATION_METHOD, Value::Text(method)) => auth.method = Some(method.to_owned()),
        (id::AUTHENTICATION_DATA, Value::Binary(data)) => {
            auth.data = Some(Bytes::copy_from_slice(data));
        },
        (id::REASON_STRING, Value::Text(text)) => auth.reason_string = Some(text.to_owned()),
        (_, value) => value.store_pair(&mut auth.user_properties),
    })?;

    if auth.method.is_none() {
        return Err(MalformedCause::PropertyValue.into());
    }
    reader.finish()?;
    Ok(auth)
}
