//! Encodes and decodes the clients' MQTT 5 packets as MQTT 3.1.1.

use bytes::BytesMut;
use rumqttc::{
    mqttbytes::{self, Error, v4},
    v5::mqttbytes::{
        QoS,
        v5::{self, Packet},
    },
};

pub(super) fn write(packet: Packet, bytes: &mut BytesMut) {
    let packet = match packet {
        Packet::Connect(connect, will, _) => v4::Packet::Connect(v4::Connect {
            keep_alive: connect.keep_alive,
            clean_session: connect.clean_start,
            last_will: will.map(|will| {
                v4::LastWill::new(
                    String::from_utf8_lossy(&will.topic),
                    will.message,
                    old_qos(will.qos),
                    will.retain,
                )
            }),
            ..v4::Connect::new(connect.client_id)
        }),
        Packet::Publish(publish) => v4::Packet::Publish(v4::Publish {
            dup: publish.dup,
            qos: old_qos(publish.qos),
            retain: publish.retain,
            topic: String::from_utf8_lossy(&publish.topic).into_owned(),
            pkid: publish.pkid,
            payload: publish.payload,
        }),
        Packet::Subscribe(subscribe) => {
            let filters = subscribe.filters.into_iter();
            let filters =
                filters.map(|filter| v4::SubscribeFilter::new(filter.path, old_qos(filter.qos)));
            v4::Packet::Subscribe(v4::Subscribe {
                pkid: subscribe.pkid,
                filters: filters.collect(),
            })
        },
        Packet::Unsubscribe(unsubscribe) => v4::Packet::Unsubscribe(v4::Unsubscribe {
            pkid: unsubscribe.pkid,
            topics: unsubscribe.filters,
        }),
        Packet::PubAck(ack) => v4::Packet::PubAck(v4::PubAck::new(ack.pkid)),
        Packet::PubRec(ack) => v4::Packet::PubRec(v4::PubRec::new(ack.pkid)),
        Packet::PubRel(ack) => v4::Packet::PubRel(v4::PubRel::new(ack.pkid)),
        Packet::PubComp(ack) => v4::Packet::PubComp(v4::PubComp::new(ack.pkid)),
        Packet::PingReq(_) => v4::Packet::PingReq,
        Packet::Disconnect(_) => v4::Packet::Disconnect,
        other => unreachable!("no client sends {other:?}"),
    };
    packet.write(bytes, usize::MAX).expect("a valid packet");
}

/// Returns `None` if the packet is incomplete.
pub(super) fn read(bytes: &mut BytesMut) -> Result<Option<Packet>, String> {
    let packet = match v4::Packet::read(bytes, usize::MAX) {
        Err(Error::InsufficientBytes(_)) => return Ok(None),
        result => result.map_err(|error| error.to_string())?,
    };
    Ok(Some(match packet {
        v4::Packet::ConnAck(ack) => Packet::ConnAck(v5::ConnAck {
            session_present: ack.session_present,
            code: match ack.code {
                v4::ConnectReturnCode::Success => v5::ConnectReturnCode::Success,
                _ => v5::ConnectReturnCode::UnspecifiedError,
            },
            properties: None,
        }),
        v4::Packet::Publish(publish) => Packet::Publish(v5::Publish {
            dup: publish.dup,
            retain: publish.retain,
            pkid: publish.pkid,
            ..v5::Publish::new(publish.topic, new_qos(publish.qos), publish.payload, None)
        }),
        v4::Packet::SubAck(ack) => {
            let codes = ack.return_codes.into_iter().map(|code| match code {
                v4::SubscribeReasonCode::Success(qos) => {
                    v5::SubscribeReasonCode::Success(new_qos(qos))
                },
                v4::SubscribeReasonCode::Failure => v5::SubscribeReasonCode::Failure,
            });
            Packet::SubAck(v5::SubAck {
                pkid: ack.pkid,
                return_codes: codes.collect(),
                properties: None,
            })
        },
        v4::Packet::UnsubAck(ack) => Packet::UnsubAck(v5::UnsubAck {
            pkid: ack.pkid,
            reasons: Vec::new(),
            properties: None,
        }),
        v4::Packet::PubAck(ack) => Packet::PubAck(v5::PubAck::new(ack.pkid, None)),
        v4::Packet::PubRec(ack) => Packet::PubRec(v5::PubRec::new(ack.pkid, None)),
        v4::Packet::PubRel(ack) => Packet::PubRel(v5::PubRel::new(ack.pkid, None)),
        v4::Packet::PubComp(ack) => Packet::PubComp(v5::PubComp::new(ack.pkid, None)),
        v4::Packet::PingResp => Packet::PingResp(v5::PingResp),
        other => return Err(format!("unexpected {other:?}")),
    }))
}

fn old_qos(qos: QoS) -> mqttbytes::QoS {
    mqttbytes::qos(qos as u8).expect("both versions have the same levels")
}

fn new_qos(qos: mqttbytes::QoS) -> QoS {
    rumqttc::v5::mqttbytes::qos(qos as u8).expect("both versions have the same levels")
}
