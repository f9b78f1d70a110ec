//! In-flight messages are redelivered after a reconnect with the same packet IDs, in the same order
//! and with DUP set.

use umbel_tests::{Node, RawMqtt, connect_packet, framed};

#[derive(Debug, PartialEq, Eq)]
struct ReceivedPublish {
    qos: u8,
    dup: bool,
    id: [u8; 2],
    payload: Vec<u8>,
}

fn parse_publish(packet: Option<Vec<u8>>) -> ReceivedPublish {
    let packet = packet.expect("a PUBLISH");
    assert_eq!(packet[0] >> 4, 3, "{packet:?}");
    let topic = 4 + usize::from(packet[3]);
    ReceivedPublish {
        qos: packet[0] >> 1 & 3,
        dup: packet[0] & 8 != 0,
        id: [packet[topic], packet[topic + 1]],
        payload: packet[topic + 2..].to_vec(),
    }
}

/// An MQTT 3.1.1 connection that keeps its session.
fn resume_session(node: &Node, client: &str) -> RawMqtt {
    let mut wire = RawMqtt::open(node.endpoints.mqtt);
    wire.send(&connect_packet(4, client, 60, 0));
    assert_eq!(wire.packet().expect("CONNACK")[3], 0);
    wire
}

fn assert_nothing_pending(wire: &mut RawMqtt) {
    wire.send(&[0xc0, 0]);
    assert_eq!(wire.packet().expect("PINGRESP"), [0xd0, 0]);
}

#[test]
fn in_flight_messages_are_redelivered_even_after_a_crash() {
    let mut node = Node::start();
    let mut receiver = resume_session(&node, "receiver");
    receiver.send(&framed(0x82, b"\0\x01\0\x01t\x02"));
    assert_eq!(receiver.packet().expect("SUBACK"), b"\x90\x03\0\x01\x02");
    let mut sender = RawMqtt::connected(node.endpoints.mqtt, "sender", 60);
    for (first, n) in [(0x32, b'0'), (0x34, b'1'), (0x32, b'2')] {
        sender.send(&framed(first, &[0, 1, b't', 0, n, n]));
        let ack = sender.packet().expect("PUBACK or PUBREC");
        if ack[0] == 0x50 {
            sender.send(&[0x62, 2, 0, n]);
            assert_eq!(sender.packet().expect("PUBCOMP"), [0x70, 2, 0, n]);
        }
    }
    let first: Vec<_> = (0..3).map(|_| parse_publish(receiver.packet())).collect();
    assert_eq!(
        first.iter().map(|m| m.payload[0]).collect::<Vec<_>>(),
        b"012"
    );
    assert!(first.iter().all(|m| !m.dup), "{first:?}");
    receiver.reset();

    let mut receiver = resume_session(&node, "receiver");
    let redelivered: Vec<_> = (0..3).map(|_| parse_publish(receiver.packet())).collect();
    let expected: Vec<_> = first
        .into_iter()
        .map(|m| ReceivedPublish { dup: true, ..m })
        .collect();
    assert_eq!(redelivered, expected);
    let [first_id, second_id, third_id] = [0, 1, 2].map(|n: usize| redelivered[n].id);
    receiver.send(&framed(0x40, &first_id));
    receiver.send(&framed(0x50, &second_id));
    assert_eq!(
        receiver.packet().expect("PUBREL"),
        [0x62, 2, second_id[0], second_id[1]]
    );

    node.restart();
    let mut receiver = resume_session(&node, "receiver");
    // QoS 1 allows redelivery of a message that was acknowledged just before the crash.
    let mut pending = vec![receiver.packet().expect("a packet")];
    if pending[0][0] != 0x62 {
        assert_eq!(parse_publish(pending.pop()).id, first_id);
        receiver.send(&framed(0x40, &first_id));
        pending.push(receiver.packet().expect("PUBREL"));
    }
    assert_eq!(pending, [[0x62, 2, second_id[0], second_id[1]]]);
    assert_eq!(parse_publish(receiver.packet()).id, third_id);
    receiver.send(&framed(0x70, &second_id));
    receiver.send(&framed(0x40, &third_id));
    assert_nothing_pending(&mut receiver);
    receiver.reset();
    assert_nothing_pending(&mut resume_session(&node, "receiver"));
}

#[test]
fn a_repeated_qos2_message_is_delivered_once_even_after_a_crash() {
    let mut node = Node::start();
    let message = |first: u8| framed(first, b"\0\x01t\0\x07once");
    let mut sender = resume_session(&node, "sender");
    sender.send(&message(0x34));
    assert_eq!(sender.packet().expect("PUBREC"), [0x50, 2, 0, 7]);
    node.restart();
    let mut receiver = RawMqtt::connected(node.endpoints.mqtt, "receiver", 60);
    receiver.send(&framed(0x82, b"\0\x01\0\x01t\x01"));
    assert_eq!(receiver.packet().expect("SUBACK"), b"\x90\x03\0\x01\x01");
    let mut sender = resume_session(&node, "sender");
    sender.send(&message(0x3c));
    assert_eq!(sender.packet().expect("PUBREC"), [0x50, 2, 0, 7]);
    sender.send(&[0x62, 2, 0, 7]);
    assert_eq!(sender.packet().expect("PUBCOMP"), [0x70, 2, 0, 7]);
    assert_nothing_pending(&mut receiver);
    sender.send(&message(0x34));
    assert_eq!(sender.packet().expect("PUBREC"), [0x50, 2, 0, 7]);
    assert_eq!(parse_publish(receiver.packet()).payload, b"once");
}
