//! MQTT 5 message properties and subscription options.

use std::num::{NonZeroU16, NonZeroU32};

use bytes::Bytes;
use umbel_core::message::{Message, Qos};

use super::fixture::{Client, Fixture, ServerPacket, V3, V5, connect_as, messages};
use crate::{
    broker::PublishError,
    packet::{Packet, Subscription, Unsubscribe},
};

#[tokio::test]
async fn overlapping_subscriptions_give_one_message_with_all_identifiers() {
    let world = Fixture::new();
    let mut reader = world.connect(connect_as("reader", V5)).await;
    reader.subscribe_with("a/#", Some(1), |options| options.qos = Qos::AtMostOnce);
    reader.subscribe_with("a/+", Some(2), |options| options.qos = Qos::AtLeastOnce);
    reader.subscribe_with("a/b", None, |options| options.qos = Qos::AtMostOnce);
    let mut other = world.connect(connect_as("other", V5)).await;
    other.subscribe("#", Qos::AtMostOnce);
    let mut writer = world.connect(connect_as("writer", V5)).await;
    writer.publish("a/b", "x", Qos::ExactlyOnce);
    let received = reader.messages();
    assert_eq!(received.len(), 1, "MQTT-3.3.4-2");
    assert_eq!(
        (received[0].qos, received[0].subscription_ids.clone()),
        (1, vec![1, 2])
    );
    assert!(other.messages()[0].subscription_ids.is_empty());
}

#[tokio::test]
async fn subscribing_again_replaces_options_and_identifier() {
    let world = Fixture::new();
    let mut client = world.connect(connect_as("client", V5)).await;
    client.subscribe_with("a", Some(1), |options| options.qos = Qos::AtMostOnce);
    client.subscribe_with("a", Some(7), |options| options.qos = Qos::AtLeastOnce);
    let mut writer = world.connect(connect_as("writer", V5)).await;
    writer.publish("a", "x", Qos::AtLeastOnce);
    let received = client.messages();
    assert_eq!(
        (
            received.len(),
            received[0].qos,
            received[0].subscription_ids.clone()
        ),
        (1, 1, vec![7])
    );
    assert_eq!(world.broker.totals().subscriptions, 1);
}

#[tokio::test]
async fn no_local_spares_a_client_its_own_messages() {
    let world = Fixture::new();
    let mut client = world.connect(connect_as("client", V5)).await;
    client.subscribe_with("a", None, |options| options.no_local = true);
    client.subscribe("b", Qos::AtMostOnce);

    let packets = client.publish("a", "own", Qos::AtMostOnce);
    assert!(messages(packets).is_empty(), "MQTT-3.8.3-3");
    assert_eq!(
        messages(client.publish("b", "own", Qos::AtMostOnce)).len(),
        1
    );

    let mut other = world.connect(connect_as("other", V5)).await;
    other.publish("a", "other's", Qos::AtMostOnce);
    assert_eq!(client.payloads(), ["other's"]);
}

#[tokio::test]
async fn publish_properties_are_forwarded() {
    let world = Fixture::new();
    let mut reader = world.connect(connect_as("reader", V5)).await;
    let mut v3_reader = world.connect(connect_as("old", V3)).await;
    reader.subscribe("a", Qos::AtMostOnce);
    v3_reader.subscribe("a", Qos::AtMostOnce);

    let mut writer = world.connect(connect_as("writer", V5)).await;
    let publish = writer.message_with("a", "x", Qos::AtMostOnce, |properties| {
        properties.message.user = vec![
            ("k".to_owned(), "1".to_owned()),
            ("k".to_owned(), "2".to_owned()),
        ];
        properties.message.response_topic = Some("r".to_owned());
        properties.message.correlation_data = Some(Bytes::from_static(b"7"));
        properties.message_expiry = Some(9);
    });
    writer.send(Packet::Publish(publish));

    world.clock.advance_seconds(3);
    let received = reader.messages().remove(0);
    let pairs: Vec<_> = received
        .user
        .iter()
        .map(|(k, v)| (k.as_str(), v.as_str()))
        .collect();
    assert_eq!(
        (pairs, received.expiry),
        (vec![("k", "1"), ("k", "2")], Some(6))
    );
    assert_eq!(v3_reader.messages().len(), 1);
}

#[tokio::test]
async fn a_message_that_expires_in_the_queue_is_dropped() {
    let world = Fixture::new();
    let mut reader = world.connect(connect_as("reader", V5)).await;
    reader.subscribe("a", Qos::AtLeastOnce);
    let mut writer = world.connect(connect_as("writer", V5)).await;
    let publish = writer.message_with("a", "x", Qos::AtLeastOnce, |properties| {
        properties.message_expiry = Some(1);
    });
    writer.send(Packet::Publish(publish));
    world.clock.advance_seconds(2);
    assert!(reader.receive().is_empty());
    assert_eq!(world.broker.totals().inflight, 0);
}

#[tokio::test]
async fn a_message_larger_than_the_client_takes_is_dropped_and_the_next_one_comes() {
    let world = Fixture::new();
    let reader = connect_as("reader", V5)
        .persistent()
        .receive_maximum(1)
        .change(|connect| connect.maximum_packet_size = NonZeroU32::new(100));
    let mut reader = world.connect(reader).await;
    reader.subscribe("a", Qos::AtLeastOnce);
    let mut writer = world.connect(connect_as("writer", V5)).await;
    writer.publish("a", &"x".repeat(200), Qos::AtLeastOnce);
    writer.publish("a", "small", Qos::AtLeastOnce);
    assert_eq!(reader.payloads(), ["small"], "MQTT-3.1.2-25");
}

#[tokio::test]
async fn an_invalid_utf8_payload_is_rejected() {
    let world = Fixture::new();
    let mut writer = world.connect(connect_as("writer", V5)).await;
    let mut publish = writer.message_with("a", "", Qos::AtLeastOnce, |properties| {
        properties.message.payload_is_utf8 = Some(true);
    });
    publish.payload = Bytes::from_static(&[0xff, 0xfe]);
    assert_eq!(
        writer.send(Packet::Publish(publish)),
        [ServerPacket::PubAck(1, 0x99)]
    );
}

/// A SUBSCRIBE for several filters.
fn subscribe_to(client: &mut Client, filters: &[&str]) -> Vec<u8> {
    let Packet::Subscribe(mut packet) =
        client.subscribe_packet("x", None, |options| options.qos = Qos::AtMostOnce)
    else {
        panic!("a SUBSCRIBE");
    };
    let template = packet.filters.remove(0);
    packet.filters = filters
        .iter()
        .map(|filter| Subscription {
            filter: (*filter).to_owned(),
            ..template.clone()
        })
        .collect();
    match client.send(Packet::Subscribe(packet)).remove(0) {
        ServerPacket::SubAck(_, codes) => codes,
        other => panic!("{other:?}"),
    }
}

#[tokio::test]
async fn only_filters_over_the_limit_are_rejected() {
    let world = Fixture::with(|config| config.subscriptions_max = 3);
    for version in [V3, V5] {
        let mut client = world.connect(connect_as("client", version)).await;
        let no = if version == V5 { 0x97 } else { 0x80 };
        assert_eq!(subscribe_to(&mut client, &["a", "b", "a"]), [0, 0, 0]);
        // Existing filters do not count again.
        assert_eq!(
            subscribe_to(&mut client, &["b", "a", "c", "d"]),
            [0, 0, 0, no]
        );
    }
}

#[tokio::test]
async fn thousands_of_filters_come_in_one_packet_and_go_in_another() {
    let world = Fixture::new();
    let mut client = world.connect(connect_as("client", V3)).await;
    let filters: Vec<_> = (0..5_000).map(|n| format!("plant/{n}")).collect();
    let filters: Vec<_> = filters.iter().map(String::as_str).collect();
    assert_eq!(subscribe_to(&mut client, &filters), vec![0; 5_000]);
    let all = Unsubscribe {
        packet_id: NonZeroU16::MIN,
        filters: filters.iter().map(|&filter| filter.to_owned()).collect(),
        user_properties: Vec::new(),
    };
    client.send(Packet::Unsubscribe(Box::new(all)));
    assert_eq!(world.broker.totals().subscriptions, 0);
}

#[tokio::test]
async fn only_invalid_filters_are_rejected() {
    let world = Fixture::new();
    for (version, no) in [(V3, 0x80), (V5, 0x8f)] {
        let mut client = world.connect(connect_as("client", version)).await;
        let odd = [
            "a/#/b",
            "a#",
            "#a",
            "a+",
            "+a/b",
            "##",
            "++",
            "$share",
            "$share/",
            "$share/g",
            "$share/g/",
            "$share//f",
            "$share/+/f",
            "$share/g#/f",
            "$share/g/a#",
        ];
        for filter in odd {
            let codes = subscribe_to(&mut client, &["a", filter, "b"]);
            assert_eq!(codes, [0, no, 0], "{filter}");
        }
    }
}

#[tokio::test]
async fn filters_and_topics_beyond_the_limits_are_refused() {
    let world = Fixture::with(|config| config.topic_limits.levels_max = 3);
    let mut client = world.connect(connect_as("client", V5)).await;
    let packets = client.subscribe("a/b/c/d", Qos::AtMostOnce);
    assert!(matches!(&packets[..], [ServerPacket::SubAck(_, codes)] if *codes == [0x8f]));
    let packets = client.publish("a/b/c/d", "x", Qos::AtLeastOnce);
    assert!(matches!(packets[..], [ServerPacket::PubAck(_, 0x90)]));
}

#[tokio::test]
async fn a_message_from_outside_is_routed_like_a_clients() {
    let world = Fixture::new();
    let mut reader = world.connect(connect_as("reader", V5)).await;
    reader.subscribe("a", Qos::AtLeastOnce);
    let message = |topic: &str, retain| Message {
        retain,
        publisher: umbel_core::ids::ClientId::parse("http").ok(),
        ..Message::from_cluster(
            topic.to_owned(),
            Bytes::from_static(b"{}"),
            Qos::AtLeastOnce,
            umbel_core::time::Timestamp::default(),
        )
    };
    assert_eq!(
        world.broker.publish_external(message("a", false)).await,
        Ok(())
    );
    assert_eq!(reader.payloads(), ["{}"]);
    let shadow = "$aws/things/d1/shadow/update";
    assert_eq!(
        world.broker.publish_external(message(shadow, false)).await,
        Ok(())
    );
    assert_eq!(world.fleet.requests.lock().len(), 1);
    let refused = world.broker.publish_external(message(shadow, true)).await;
    assert_eq!(refused, Err(PublishError::Retain));
    assert!(matches!(
        world.broker.publish_external(message("a/+", false)).await,
        Err(PublishError::Topic(_))
    ));
}
