//! A malformed packet closes only its own connection, with the correct reason code where the
//! protocol has one.

use umbel_tests::{Node, RawMqtt, connect_packet, framed};

/// Another client, which must be unaffected.
struct Bystander(RawMqtt);

impl Bystander {
    fn connect(node: &Node) -> Self {
        Self(RawMqtt::connected(node.endpoints.mqtt, "neighbour", 600))
    }

    fn assert_connected(&mut self) {
        self.0.send(&[0xc0, 0]);
        assert_eq!(self.0.packet().expect("PINGRESP"), [0xd0, 0]);
    }
}

#[test]
fn packets_before_connect_close_the_connection() {
    let node = Node::start();
    let mut neighbour = Bystander::connect(&node);
    for first in [
        0x20, 0x30, 0x40, 0x50, 0x62, 0x70, 0x82, 0x90, 0xa2, 0xb0, 0xc0, 0xd0, 0xe0, 0xf0,
    ] {
        let mut wire = RawMqtt::open(node.endpoints.mqtt);
        wire.send(&[first, 0]);
        assert!(wire.is_closed_by_peer(), "{first:#x}");
    }
    neighbour.assert_connected();
}

#[test]
fn packets_only_a_server_sends_close_the_connection() {
    let node = Node::start();
    let mut neighbour = Bystander::connect(&node);
    for first in [0x00, 0x10, 0x20, 0x90, 0xb0, 0xd0, 0xf0] {
        let mut wire = RawMqtt::connected(node.endpoints.mqtt, "rude", 60);
        wire.send(&[first, 2, 0, 1]);
        assert!(wire.is_closed_by_peer(), "{first:#x}");
    }
    neighbour.assert_connected();
}

#[test]
fn an_unsupported_version_gets_a_connack_error() {
    let node = Node::start();
    let mut client = RawMqtt::open(node.endpoints.mqtt);
    client.send(&connect_packet(9, "x", 60, 0x02));
    let connack = client.packet().expect("CONNACK");
    assert_eq!(connack.first(), Some(&0x20));
    assert!(matches!(connack.get(3), Some(0x01 | 0x84)), "{connack:?}");
    assert!(client.is_closed_by_peer());
}

#[test]
fn an_oversized_packet_is_rejected_at_its_header() {
    let node = Node::start();
    let mut wire = RawMqtt::connected(node.endpoints.mqtt, "huge", 60);
    wire.send(&[0x30, 0xff, 0xff, 0xff, 0x7f]);
    assert!(wire.is_closed_by_peer());
    let mut wire = RawMqtt::open(node.endpoints.mqtt);
    wire.send(&[0x10, 0xff, 0xff, 0xff, 0x7f]);
    assert!(wire.is_closed_by_peer());
}

#[test]
fn a_length_of_five_bytes_is_malformed() {
    let node = Node::start();
    let mut wire = RawMqtt::connected(node.endpoints.mqtt, "long", 60);
    wire.send(&[0x30, 0x80, 0x80, 0x80, 0x80, 0x01]);
    assert!(wire.is_closed_by_peer());
}

#[test]
fn mqtt5_sends_a_reason_code_before_closing() {
    let node = Node::start();
    let mut client = RawMqtt::open(node.endpoints.mqtt);
    client.send(&connect_packet(5, "five", 60, 0x02));
    assert_eq!(client.packet().expect("CONNACK").get(3), Some(&0));
    // A PUBLISH with QoS 3.
    client.send(&framed(0x36, &[0, 1, b'a', 0, 1, 0]));
    let disconnect = client.packet().expect("DISCONNECT");
    assert_eq!(disconnect.first(), Some(&0xe0));
    assert!(
        matches!(disconnect.get(2), Some(0x81 | 0x82)),
        "{disconnect:?}"
    );
    assert!(client.is_closed_by_peer());
}

#[test]
fn a_wildcard_in_a_topic_name_closes_the_connection() {
    let node = Node::start();
    let mut neighbour = Bystander::connect(&node);
    let mut wire = RawMqtt::connected(node.endpoints.mqtt, "wild", 60);
    wire.send(&framed(0x30, &[0, 3, b'a', b'/', b'+', b'x']));
    assert!(wire.is_closed_by_peer());
    neighbour.assert_connected();
}

#[test]
fn publishing_to_server_only_topics_is_rejected() {
    let node = Node::start();
    for topic in [
        "$SYS/x",
        "$aws/things/a/shadow/update/accepted",
        "$aws/events/presence/connected/a",
    ] {
        let mut wire = RawMqtt::connected(node.endpoints.mqtt, "liar", 60);
        let mut body = u16::try_from(topic.len())
            .expect("short")
            .to_be_bytes()
            .to_vec();
        body.extend(topic.as_bytes());
        body.extend([0, 1]);
        wire.send(&framed(0x32, &body));
        assert!(wire.is_closed_by_peer(), "{topic}");
    }
}
