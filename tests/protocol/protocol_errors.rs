//! Each MQTT 5 protocol violation gets a DISCONNECT with the correct reason code, and the
//! connection closes.

use umbel_tests::{Node, RawMqtt, connect_packet, framed};

const MALFORMED: u8 = 0x81;
const PROTOCOL: u8 = 0x82;
const TOPIC_NAME: u8 = 0x90;
const TOPIC_ALIAS: u8 = 0x94;

fn text(value: &str) -> Vec<u8> {
    let length = u16::try_from(value.len()).expect("a short text");
    [&length.to_be_bytes(), value.as_bytes()].concat()
}

/// A PUBLISH of "x" with these properties, packet id 1 above QoS 0.
fn publish(first: u8, topic: &str, properties: &[u8]) -> Vec<u8> {
    let id: &[u8] = if first & 0x06 == 0 { &[] } else { &[0, 1] };
    let length = u8::try_from(properties.len()).expect("few properties");
    framed(
        first,
        &[&text(topic), id, &[length], properties, b"x"].concat(),
    )
}

/// A SUBSCRIBE to one filter with these properties.
fn subscribe(filter: &str, options: u8, properties: &[u8]) -> Vec<u8> {
    let length = u8::try_from(properties.len()).expect("few properties");
    framed(
        0x82,
        &[&[0, 1, length], properties, &text(filter), &[options]].concat(),
    )
}

/// A description, the expected reason code and the packet.
type Violation = (&'static str, u8, Vec<u8>);

fn non_publish_violations() -> Vec<Violation> {
    vec![
        (
            "a second CONNECT",
            PROTOCOL,
            connect_packet(5, "mistaken", 60, 2),
        ),
        (
            "AUTH that nobody asked for",
            PROTOCOL,
            framed(0xf0, &[0x18, 0]),
        ),
        (
            "a session expiry after none",
            PROTOCOL,
            framed(0xe0, &[0, 5, 0x11, 0, 0, 0, 5]),
        ),
        (
            "SUBSCRIBE without a filter",
            PROTOCOL,
            framed(0x82, &[0, 1, 0]),
        ),
        (
            "SUBSCRIBE with other flags",
            MALFORMED,
            framed(0x80, &[0, 1, 0, 0, 1, b'a', 0]),
        ),
        (
            "subscription identifier 0",
            PROTOCOL,
            subscribe("a", 0, &[0x0b, 0]),
        ),
        (
            "no local and shared",
            PROTOCOL,
            subscribe("$share/g/a", 4, &[]),
        ),
        ("QoS 3 asked for", MALFORMED, subscribe("a", 3, &[])),
        (
            "reserved bits of options",
            MALFORMED,
            subscribe("a", 0x40, &[]),
        ),
        ("retain handling 3", PROTOCOL, subscribe("a", 0x30, &[])),
    ]
}

fn publish_violations() -> Vec<Violation> {
    let response_topic = [&[8][..], &text("a/#")].concat();
    vec![
        (
            "a wildcard in a topic",
            TOPIC_NAME,
            publish(0x30, "a/+", &[]),
        ),
        ("neither topic nor alias", PROTOCOL, publish(0x30, "", &[])),
        (
            "an alias nobody set",
            PROTOCOL,
            publish(0x30, "", &[0x23, 0, 1]),
        ),
        ("alias 0", TOPIC_ALIAS, publish(0x30, "a", &[0x23, 0, 0])),
        (
            "an alias above our maximum",
            TOPIC_ALIAS,
            publish(0x30, "a", &[0x23, 0xff, 0xff]),
        ),
        ("NUL in a topic", MALFORMED, publish(0x30, "a\0b", &[])),
        (
            "half a character",
            MALFORMED,
            framed(0x30, b"\0\x03\xed\xa0\x80\0x"),
        ),
        ("QoS 3", MALFORMED, publish(0x36, "a", &[])),
        ("DUP with QoS 0", MALFORMED, publish(0x38, "a", &[])),
        (
            "a subscription identifier from a client",
            PROTOCOL,
            publish(0x30, "a", &[0x0b, 1]),
        ),
        (
            "a property twice",
            PROTOCOL,
            publish(0x30, "a", &[1, 0, 1, 0]),
        ),
        (
            "a property of another packet",
            MALFORMED,
            publish(0x30, "a", &[0x11, 0, 0, 0, 1]),
        ),
        (
            "a response topic with a wildcard",
            PROTOCOL,
            publish(0x30, "a", &response_topic),
        ),
        ("PUBREL with other flags", MALFORMED, framed(0x60, &[0, 1])),
    ]
}

#[test]
fn mqtt5_disconnects_with_a_reason_code_for_every_violation() {
    let node = Node::start();
    for (violation, code, packet) in non_publish_violations()
        .into_iter()
        .chain(publish_violations())
    {
        let mut client = RawMqtt::open(node.endpoints.mqtt);
        client.send(&connect_packet(5, "mistaken", 60, 2));
        let response = client.packet().expect("CONNACK");
        assert_eq!(response.get(3), Some(&0), "{violation}: {response:?}");

        client.send(&packet);
        let response = client.packet().expect(violation);
        // The specification allows either code if a packet is both malformed and a protocol error.
        let actual = response.get(2).copied().map(|actual| {
            if actual == PROTOCOL && code == MALFORMED {
                code
            } else {
                actual
            }
        });
        assert_eq!(
            (response.first(), actual),
            (Some(&0xe0), Some(code)),
            "{violation}: {response:?}"
        );
        assert!(client.is_closed_by_peer(), "{violation}");
    }
}

/// CONNACK errors that precede authentication.
#[test]
fn connect_is_validated_before_authentication() {
    let node = Node::start();
    let connect = |flags: u8, properties: &[u8], rest: &[u8]| {
        let length = u8::try_from(properties.len()).expect("few properties");
        let head = [&text("MQTT")[..], &[5, flags, 0, 60, length], properties].concat();
        framed(0x10, &[&head, &text("new")[..], rest].concat())
    };
    let method = [&[0x15][..], &text("SCRAM")].concat();
    for (mistake, codes, packet) in [
        (
            "receive maximum 0",
            &[PROTOCOL][..],
            connect(2, &[0x21, 0, 0], &[]),
        ),
        (
            "maximum packet size 0",
            &[PROTOCOL],
            connect(2, &[0x27, 0, 0, 0, 0], &[]),
        ),
        (
            "the reserved flag",
            &[MALFORMED, PROTOCOL],
            connect(3, &[], &[]),
        ),
        (
            "a will of QoS 3",
            &[MALFORMED, PROTOCOL],
            connect(0x1e, &[], &[0, 0, 1, b'w', 0, 0]),
        ),
        (
            "will flags without a will",
            &[MALFORMED, PROTOCOL],
            connect(0x22, &[], &[]),
        ),
        (
            "a method we do not speak",
            &[0x8c],
            connect(2, &method, &[]),
        ),
    ] {
        let mut client = RawMqtt::open(node.endpoints.mqtt);
        client.send(&packet);
        let connack = client.packet().expect(mistake);
        assert_eq!(connack.first(), Some(&0x20), "{mistake}: {connack:?}");
        assert!(
            connack
                .get(3)
                .is_some_and(|reason_code| codes.contains(reason_code)),
            "{mistake}: {connack:?}"
        );
        assert!(client.is_closed_by_peer(), "{mistake}");
    }
}

#[test]
fn a_rejecting_connack_respects_the_clients_maximum_packet_size() {
    const MOST: u8 = 40;
    let node = Node::start();
    let flags = 0x06; // clean start and a will
    let topic = format!("$SYS/{}", "b/".repeat(30));
    let connect = [
        &text("MQTT")[..],
        &[5, flags, 0, 60, 5, 0x27, 0, 0, 0, MOST],
        &text("small"),
        &[0], // no properties of the will
        &text(&topic),
        &text("gone"),
    ];
    let mut client = RawMqtt::open(node.endpoints.mqtt);
    client.send(&framed(0x10, &connect.concat()));
    let connack = client.packet().expect("CONNACK");
    assert_eq!(connack[0], 0x20);
    assert!(connack[3] >= 0x80, "expected a rejection: {connack:?}");
    assert!(connack.len() <= usize::from(MOST), "{connack:?}");
}
