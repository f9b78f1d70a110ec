//! Property validation: allowed sets, duplicates and values (MQTT 5.0, 2.2.2).

use bytes::Bytes;
use umbel_core::message::Properties;

use super::{
    malformed::{Malformed, MalformedCause},
    reader::{Reader, has_wildcard},
    wire::property as id,
};
use crate::packet::UserProperties;

/// The properties a packet may carry, as a set of bits.
#[derive(Clone, Copy, Debug)]
pub(super) struct Allowed(u64);

impl Allowed {
    const fn new(ids: &[u8]) -> Self {
        let mut bits = 0;
        let mut rest = ids;
        while let [first, tail @ ..] = rest {
            bits |= 1 << *first;
            rest = tail;
        }
        Self(bits)
    }

    const fn has(self, id: u8) -> bool {
        id < 64 && self.0 & (1 << id) != 0
    }

    pub(super) const CONNECT: Self = Self::new(&[
        id::SESSION_EXPIRY,
        id::AUTHENTICATION_METHOD,
        id::AUTHENTICATION_DATA,
        id::REQUEST_PROBLEM_INFORMATION,
        id::REQUEST_RESPONSE_INFORMATION,
        id::RECEIVE_MAXIMUM,
        id::TOPIC_ALIAS_MAXIMUM,
        id::USER,
        id::MAXIMUM_PACKET_SIZE,
    ]);
    /// The will in CONNECT.
    pub(super) const WILL: Self = Self::new(&[
        id::PAYLOAD_FORMAT,
        id::MESSAGE_EXPIRY,
        id::CONTENT_TYPE,
        id::RESPONSE_TOPIC,
        id::CORRELATION_DATA,
        id::WILL_DELAY,
        id::USER,
    ]);
    /// PUBLISH from a client: everything but subscription identifiers.
    pub(super) const PUBLISH: Self = Self::new(&[
        id::PAYLOAD_FORMAT,
        id::MESSAGE_EXPIRY,
        id::CONTENT_TYPE,
        id::RESPONSE_TOPIC,
        id::CORRELATION_DATA,
        id::TOPIC_ALIAS,
        id::USER,
    ]);
    /// The four acknowledgements.
    pub(super) const ACK: Self = Self::new(&[id::REASON_STRING, id::USER]);
    pub(super) const SUBSCRIBE: Self = Self::new(&[id::SUBSCRIPTION_ID, id::USER]);
    pub(super) const UNSUBSCRIBE: Self = Self::new(&[id::USER]);
    /// DISCONNECT from a client: no server reference.
    pub(super) const DISCONNECT: Self =
        Self::new(&[id::SESSION_EXPIRY, id::REASON_STRING, id::USER]);
    pub(super) const AUTH: Self = Self::new(&[
        id::AUTHENTICATION_METHOD,
        id::AUTHENTICATION_DATA,
        id::REASON_STRING,
        id::USER,
    ]);
}

/// The value of a property.
#[derive(Clone, Copy, Debug)]
pub(super) enum Value<'a> {
    Byte(u8),
    U16(u16),
    U32(u32),
    Varint(u32),
    Text(&'a str),
    Binary(&'a [u8]),
    Pair(&'a str, &'a str),
}

impl Value<'_> {
    /// Stores a property that is forwarded to subscribers.
    pub(super) fn store_in(self, id: u8, properties: &mut Properties) {
        match (id, self) {
            (id::PAYLOAD_FORMAT, Value::Byte(byte)) => properties.payload_is_utf8 = Some(byte == 1),
            (id::CONTENT_TYPE, Value::Text(text)) => {
                properties.content_type = Some(text.to_owned());
            },
            (id::RESPONSE_TOPIC, Value::Text(text)) => {
                properties.response_topic = Some(text.to_owned());
            },
            (id::CORRELATION_DATA, Value::Binary(bytes)) => {
                properties.correlation_data = Some(Bytes::copy_from_slice(bytes));
            },
            (_, value) => value.store_pair(&mut properties.user),
        }
    }

    /// Stores a user property.
    pub(super) fn store_pair(self, user_properties: &mut UserProperties) {
        if let Value::Pair(name, value) = self {
            user_properties.push((name.to_owned(), value.to_owned()));
        }
    }
}

/// Reads a property block and calls `visit` for each property.
pub(super) fn read_properties<'a>(
    reader: &mut Reader<'a>,
    allowed: Allowed,
    mut visit: impl FnMut(u8, Value<'a>),
) -> Result<(), Malformed> {
    let len = reader.varint()?;
    let len = usize::try_from(len).unwrap_or(usize::MAX);
    let mut block = Reader::new(reader.take(len)?);

    let mut seen_ids = 0_u64;
    while !block.is_empty() {
        // An identifier is a variable byte integer; all that exist are one byte.
        let id = block.u8()?;
        if !allowed.has(id) {
            return Err(not_allowed(id));
        }
        if id != id::USER && seen_ids & (1 << id) != 0 {
            return Err(MalformedCause::DuplicateProperty.into());
        }
        seen_ids |= 1 << id;

        let value = read(&mut block, id)?;
        check_value(id, value)?;
        visit(id, value);
    }
    Ok(())
}

const fn not_allowed(id: u8) -> Malformed {
    Malformed::new(match id {
        // The specification explicitly makes this a protocol error (MQTT-3.3.4-6).
        id::SUBSCRIPTION_ID => MalformedCause::SubscriptionId,
        _ => MalformedCause::Property,
    })
}

fn read<'a>(block: &mut Reader<'a>, id: u8) -> Result<Value<'a>, Malformed> {
    Ok(match id {
        id::PAYLOAD_FORMAT | id::REQUEST_PROBLEM_INFORMATION | id::REQUEST_RESPONSE_INFORMATION => {
            Value::Byte(block.u8()?)
        },
        id::RECEIVE_MAXIMUM | id::TOPIC_ALIAS_MAXIMUM | id::TOPIC_ALIAS => Value::U16(block.u16()?),
        id::MESSAGE_EXPIRY | id::SESSION_EXPIRY | id::WILL_DELAY | id::MAXIMUM_PACKET_SIZE => {
            Value::U32(block.u32()?)
        },
        id::SUBSCRIPTION_ID => Value::Varint(block.varint()?),
        id::CORRELATION_DATA | id::AUTHENTICATION_DATA => Value::Binary(block.binary()?),
        id::USER => Value::Pair(block.text()?, block.text()?),
        id::CONTENT_TYPE | id::RESPONSE_TOPIC | id::AUTHENTICATION_METHOD | id::REASON_STRING => {
            Value::Text(block.text()?)
        },
        _ => return Err(MalformedCause::Property.into()),
    })
}

/// Rejects values that are invalid for the property.
fn check_value(id: u8, value: Value<'_>) -> Result<(), Malformed> {
    let is_valid = match (id, value) {
        (id::TOPIC_ALIAS, Value::U16(0)) => return Err(MalformedCause::TopicAlias.into()),
        (id::RECEIVE_MAXIMUM, Value::U16(0))
        | (id::MAXIMUM_PACKET_SIZE, Value::U32(0))
        | (id::SUBSCRIPTION_ID, Value::Varint(0)) => false,
        (id::RESPONSE_TOPIC, Value::Text(topic)) => !topic.is_empty() && !has_wildcard(topic),
        (_, Value::Byte(byte)) => byte <= 1,
        _ => true,
    };
    if is_valid {
        Ok(())
    } else {
        Err(MalformedCause::PropertyValue.into())
    }
}
