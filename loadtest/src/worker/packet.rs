//! Zero-copy MQTT 3.1.1 codec for the packets that a device uses.
//!
//! A codec that allocates an object per packet costs the client as much as a good broker spends,
//! which would distort measurements on a shared machine.

use std::ops::Range;

use anyhow::{Result, bail};

/// Largest packet taken from a server.
const PACKET_MAX: usize = 1 << 20;

/// A packet from the server.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Packet<'a> {
    /// CONNACK with its return code.
    ConnAck(u8),
    /// SUBACK with a return code for each filter.
    SubAck(&'a [u8]),
    /// PUBACK with the packet id.
    PubAck(u16),
    Publish(Message<'a>),
    PingResp,
}

/// A PUBLISH from the server.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Message<'a> {
    pub(super) topic: &'a str,
    /// The packet id, if the server wants a PUBACK.
    pub(super) id: Option<u16>,
    pub(super) payload: &'a [u8],
}

/// Parses the first packet and returns it with its length, or `None` if it is incomplete.
pub(super) fn read(bytes: &[u8]) -> Result<Option<(Packet<'_>, usize)>> {
    let Some((body, kind)) = read_fixed_header(bytes)? else {
        return Ok(None);
    };
    let end = body.end;
    let Some(body) = bytes.get(body) else {
        return Ok(None);
    };

    let packet = match (kind >> 4, body) {
        (2, [_, code]) => Packet::ConnAck(*code),
        (3, body) => Packet::Publish(read_publish(kind, body)?),
        (4, [high, low]) => Packet::PubAck(u16::from_be_bytes([*high, *low])),
        (9, [_, _, codes @ ..]) => Packet::SubAck(codes),
        (13, []) => Packet::PingResp,
        (kind, _) => bail!("unexpected or malformed packet of type {kind}"),
    };
    Ok(Some((packet, end)))
}

/// Returns the body range and the first byte of the first packet.
fn read_fixed_header(bytes: &[u8]) -> Result<Option<(Range<usize>, u8)>> {
    let Some((first_byte, rest)) = bytes.split_first() else {
        return Ok(None);
    };

    let mut length = 0;
    for (index, byte) in rest.iter().take(4).enumerate() {
        length |= usize::from(byte & 0x7f) << (7 * index);
        if byte & 0x80 == 0 {
            if length > PACKET_MAX {
                bail!("packet of {length} bytes");
            }
            let start = index + 2;
            return Ok(Some((start..start + length, *first_byte)));
        }
    }

    if rest.len() >= 4 {
        bail!("packet without an end to its length");
    }
    Ok(None)
}

fn read_publish(first_byte: u8, body: &[u8]) -> Result<Message<'_>> {
    let malformed = || anyhow::anyhow!("malformed PUBLISH");
    let (topic_length, rest) = body.split_first_chunk().ok_or_else(malformed)?;
    let topic_length = usize::from(u16::from_be_bytes(*topic_length));
    let (topic, rest) = rest.split_at_checked(topic_length).ok_or_else(malformed)?;

    let (id, payload) = match (first_byte >> 1) & 3 {
        0 => (None, rest),
        1 => {
            let (id, rest) = rest.split_first_chunk().ok_or_else(malformed)?;
            (Some(u16::from_be_bytes(*id)), rest)
        },
        _ => bail!("PUBLISH with a QoS that was not subscribed to"),
    };
    Ok(Message {
        topic: std::str::from_utf8(topic)?,
        id,
        payload,
    })
}

/// Fields of a CONNECT packet.
pub(super) struct Connect<'a> {
    pub(super) client_id: &'a str,
    pub(super) is_persistent: bool,
    pub(super) keep_alive_seconds: u16,
    /// Topic and payload of the will, if there is one.
    pub(super) will: Option<(&'a str, &'a [u8])>,
    pub(super) username: Option<&'a str>,
    pub(super) password: Option<&'a str>,
}

impl Connect<'_> {
    /// Appends the packet.
    pub(super) fn write(&self, out: &mut Vec<u8>) {
        let (topic, payload) = self.will.unzip();
        let parts = [
            Some(self.client_id.as_bytes()),
            topic.map(str::as_bytes),
            payload,
            self.username.map(str::as_bytes),
            self.password.map(str::as_bytes),
        ];
        let length: usize = parts.iter().flatten().map(|part| 2 + part.len()).sum();

        write_fixed_header(out, 0x10, 10 + length);
        text(out, "MQTT");
        let clean_session = u8::from(!self.is_persistent) << 1;
        // A will has QoS 1.
        let will_flags = if self.will.is_some() { 0x0c } else { 0 };
        let username_flag = u8::from(self.username.is_some()) << 7;
        let password_flag = u8::from(self.password.is_some()) << 6;
        out.extend([
            4,
            clean_session | will_flags | username_flag | password_flag,
        ]);
        out.extend(self.keep_alive_seconds.to_be_bytes());

        for part in parts.into_iter().flatten() {
            write_field(out, part);
        }
    }
}

/// Appends a SUBSCRIBE with QoS 1 for all filters.
pub(super) fn write_subscribe(out: &mut Vec<u8>, id: u16, filters: &[String]) {
    let length: usize = filters.iter().map(|filter| 3 + filter.len()).sum();
    write_fixed_header(out, 0x82, 2 + length);
    out.extend(id.to_be_bytes());
    for filter in filters {
        text(out, filter);
        out.push(1);
    }
}

/// Appends a PUBLISH: QoS 1 with a packet id, otherwise QoS 0.
pub(super) fn write_publish(out: &mut Vec<u8>, topic: &str, id: Option<u16>, payload: &[u8]) {
    let qos = u8::from(id.is_some()) << 1;
    let id_length = if id.is_some() { 2 } else { 0 };
    write_fixed_header(out, 0x30 | qos, 2 + topic.len() + id_length + payload.len());
    text(out, topic);
    if let Some(id) = id {
        out.extend(id.to_be_bytes());
    }
    out.extend(payload);
}

/// Appends a PUBACK.
pub(super) fn write_puback(out: &mut Vec<u8>, id: u16) {
    out.extend([0x40, 2]);
    out.extend(id.to_be_bytes());
}

pub(super) const PINGREQ: [u8; 2] = [0xc0, 0];
pub(super) const DISCONNECT: [u8; 2] = [0xe0, 0];

fn write_fixed_header(out: &mut Vec<u8>, first_byte: u8, mut length: usize) {
    out.push(first_byte);
    loop {
        let has_more = length > 0x7f;
        out.push((length & 0x7f) as u8 | u8::from(has_more) << 7);
        length >>= 7;
        if !has_more {
            return;
        }
    }
}

fn text(out: &mut Vec<u8>, text: &str) {
    write_field(out, text.as_bytes());
}

fn write_field(out: &mut Vec<u8>, bytes: &[u8]) {
    let length = u16::try_from(bytes.len()).expect("names and topics are checked to be short");
    out.extend(length.to_be_bytes());
    out.extend(bytes);
}

#[cfg(test)]
mod tests {
    use bytes::BytesMut;
    use rumqttc::mqttbytes::{QoS, v4};

    use super::*;

    /// Decodes the bytes with rumqttc.
    fn decode_with_rumqttc(bytes: &[u8]) -> v4::Packet {
        let mut bytes = BytesMut::from(bytes);
        let packet = v4::Packet::read(&mut bytes, PACKET_MAX).unwrap();
        assert!(bytes.is_empty());
        packet
    }

    #[test]
    fn rumqttc_decodes_our_packets() {
        let mut out = Vec::new();
        let connect = Connect {
            client_id: "lamp",
            is_persistent: false,
            keep_alive_seconds: 60,
            will: Some(("gone", b"lamp")),
            username: Some("user"),
            password: Some("secret"),
        };
        connect.write(&mut out);
        let mut expected = v4::Connect::new("lamp");
        expected.keep_alive = 60;
        expected.set_login("user", "secret");
        expected.last_will = Some(v4::LastWill::new("gone", "lamp", QoS::AtLeastOnce, false));
        assert_eq!(decode_with_rumqttc(&out), v4::Packet::Connect(expected));

        for (id, qos, size) in [(None, QoS::AtMostOnce, 0), (Some(7), QoS::AtLeastOnce, 300)] {
            out.clear();
            write_publish(&mut out, "a/b", id, &vec![1; size]);
            let mut expected = v4::Publish::new("a/b", qos, vec![1; size]);
            expected.pkid = id.unwrap_or(0);
            assert_eq!(decode_with_rumqttc(&out), v4::Packet::Publish(expected));
        }

        out.clear();
        write_subscribe(&mut out, 3, &["a/+".to_owned(), "b".to_owned()]);
        let v4::Packet::Subscribe(subscribe) = decode_with_rumqttc(&out) else {
            panic!("no SUBSCRIBE");
        };
        let filters: Vec<_> = subscribe
            .filters
            .into_iter()
            .map(|filter| filter.path)
            .collect();
        assert_eq!(
            (subscribe.pkid, filters),
            (3, vec!["a/+".into(), "b".into()])
        );

        out.clear();
        write_puback(&mut out, 9);
        assert_eq!(
            decode_with_rumqttc(&out),
            v4::Packet::PubAck(v4::PubAck::new(9))
        );
        assert_eq!(decode_with_rumqttc(&PINGREQ), v4::Packet::PingReq);
        assert_eq!(decode_with_rumqttc(&DISCONNECT), v4::Packet::Disconnect);
    }

    #[test]
    fn rumqttc_packets_decode_at_any_split() {
        let mut bytes = BytesMut::new();
        v4::ConnAck::new(v4::ConnectReturnCode::BadUserNamePassword, false)
            .write(&mut bytes)
            .unwrap();
        let mut publish = v4::Publish::new("a/b", QoS::AtLeastOnce, vec![7; 200]);
        publish.pkid = 5;
        publish.write(&mut bytes).unwrap();
        v4::PubAck::new(6).write(&mut bytes).unwrap();
        v4::PingResp.write(&mut bytes).unwrap();

        let mut rest: &[u8] = &bytes;
        let mut packets = Vec::new();
        while !rest.is_empty() {
            let mut prefix_len = 0;
            let (packet, length) = loop {
                match read(&rest[..prefix_len]).unwrap() {
                    None => prefix_len += 1,
                    Some(read) => break read,
                }
            };
            assert_eq!(length, prefix_len);
            packets.push(packet);
            rest = &rest[length..];
        }
        let message = Message {
            topic: "a/b",
            id: Some(5),
            payload: &[7; 200],
        };
        let expected = [
            Packet::ConnAck(4),
            Packet::Publish(message),
            Packet::PubAck(6),
            Packet::PingResp,
        ];
        assert_eq!(packets, expected);
    }

    #[test]
    fn malformed_input_is_an_error_and_not_incomplete() {
        let nonsense: [&[u8]; 5] = [
            &[0x30, 0xff, 0xff, 0xff, 0xff],
            &[0x30, 0xff, 0xff, 0xff, 0x7f],
            &[0x30, 1, 0],
            &[0x32, 3, 0, 5, b'a'],
            &[0x10, 0],
        ];
        for bytes in nonsense {
            assert!(read(bytes).is_err(), "{bytes:?}");
        }
    }
}
